//! Flags, logging and exit statuses that all commands share.

pub(super) mod address;
pub(super) mod args;
pub(super) mod certificate;
pub(super) mod confirm;
pub(super) mod environment;
pub(super) mod exit;
pub(super) mod given_id;
pub(super) mod home;
pub(super) mod levels;
pub(super) mod logging;
pub(super) mod message_loss;
mod name_mismatch;
pub(super) mod paths;
pub(super) mod remote;
pub(super) mod row;
pub(super) mod suggested_flags;
pub(super) mod table;
pub(super) mod unanswered;
pub(super) mod unidentified;
pub(super) mod volume;

pub(super) use crate::text::shell;
