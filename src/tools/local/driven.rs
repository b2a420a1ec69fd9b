//! A chat client that a harness controls: a child process with a pipe in each direction.
//!
//! The harness writes framed orders, and reads framed answers, each with the id of its request. The
//! child runs `indelible chat`, which sends, retransmits and receives by itself. The child exits
//! when its input pipe closes, or with an error when a message fails.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::net::unix::pipe;
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use super::process::Process;
use crate::node::trace::annotation::RequestId;
use crate::paxos::{ClientId, RequestNumber, Slot};
use crate::wire::codec;
use crate::wire::frame::BODY_BYTES_MAX;

/// An order to a driven client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Drive {
    /// Sends this text to the room. The client does not answer this order.
    Send(Bytes),
    /// Requests a `HandedOver` answer, sent once all earlier messages are in a leader's queue.
    HandOver(u64),
    /// Requests a `State` answer.
    Sync(u64),
    /// Asks for the chat log. The log comes as one or more `Log` answers.
    PrintLog(u64),
}

/// An answer of a driven client, with the id of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Driving {
    /// All messages sent before the request have reached a leader's queue.
    HandedOver(u64),
    /// The client's progress.
    State(u64, State),
    /// A piece of the log: whole lines, each with its line end.
    Log {
        /// The id of the request.
        id: u64,
        /// The lines of the log.
        lines: Bytes,
        /// Whether this piece is the last.
        last: bool,
    },
}

/// The progress of a driven client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The number of `Send` orders whose message has no reply yet.
    pub pending: u64,
    /// The number of `Send` orders whose message has not reached a leader's queue yet.
    pub unqueued: u64,
    /// The client has received every decided message below this slot.
    pub seen: Slot,
    /// The session in which the client sends its messages.
    pub session: ClientId,
}

/// The maximum size of a frame on either pipe, in bytes.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// The maximum size of a message text, which leaves room for the sender's name in a request.
pub const TEXT_BYTES_MAX: usize = BODY_BYTES_MAX - 4096;

/// The harness's handle of a driven client. Dropping the handle kills the client.
#[derive(Debug)]
pub struct Driven {
    orders: FramedWrite<pipe::Sender, LengthDelimitedCodec>,
    answers: FramedRead<pipe::Receiver, LengthDelimitedCodec>,
    asked: u64,
    /// The client's session, once it has reported its state.
    session: Option<ClientId>,
    /// The number of messages that it was ordered to send.
    sent: u64,
    process: Process,
}

impl Driven {
    /// Connects to the pipes of a started client process. Needs a surrounding tokio runtime.
    pub(super) fn over(mut process: Process) -> io::Result<Driven> {
        let no_pipes = || io::Error::other("the client's stdin and stdout must be pipes");
        let (stdin, stdout) = process.take_pipes().ok_or_else(no_pipes)?;
        let orders = pipe::Sender::from_owned_fd(OwnedFd::from(stdin))?;
        let answers = pipe::Receiver::from_owned_fd(OwnedFd::from(stdout))?;
        Ok(Driven {
            orders: FramedWrite::new(orders, frames()),
            answers: FramedRead::new(answers, frames()),
            asked: 0,
            session: None,
            sent: 0,
            process,
        })
    }

    /// Orders the client to send a text. Returns when the order is in the client's pipe.
    ///
    /// # Errors
    ///
    /// If the client is gone, or the text is longer than [`TEXT_BYTES_MAX`] (`InvalidInput`).
    pub async fn send(&mut self, text: Bytes) -> io::Result<()> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.sent += 1;
        self.send_order(&Drive::Send(text)).await
    }

    /// Returns the request that carries the last message, unless the session is still unknown. The
    /// client makes no other requests, and numbers its messages from 1.
    pub(crate) fn last_request(&self) -> Option<RequestId> {
        Some(RequestId { session: self.session?, number: RequestNumber(self.sent) })
    }

    /// Waits until all messages sent so far have reached a leader's queue. Returns false if
    /// `timeout` expires first.
    ///
    /// # Errors
    ///
    /// If the client is gone.
    pub async fn hand_over(&mut self, timeout: Duration) -> io::Result<bool> {
        let id = self.ask(Drive::HandOver).await?;
        let waiting = self.answer(|answer| match answer {
            Driving::HandedOver(to) if to == id => Some(()),
            Driving::HandedOver(_) | Driving::State(..) | Driving::Log { .. } => None,
        });
        match tokio::time::timeout(timeout, waiting).await {
            Ok(handed) => handed.map(|()| true),
            Err(_) => Ok(false),
        }
    }

    /// Asks the client for its progress.
    ///
    /// # Errors
    ///
    /// If the client is gone.
    pub async fn sync(&mut self) -> io::Result<State> {
        let id = self.ask(Drive::Sync).await?;
        let waiting = self.answer(|answer| match answer {
            Driving::State(to, state) if to == id => Some(state),
            Driving::HandedOver(_) | Driving::State(..) | Driving::Log { .. } => None,
        });
        let state = waiting.await?;
        self.session = Some(state.session);
        Ok(state)
    }

    /// Asks for the chat log. [`log_piece`](Driven::log_piece) returns its pieces.
    ///
    /// # Errors
    ///
    /// If the client is gone.
    pub async fn ask_log(&mut self) -> io::Result<()> {
        self.ask(Drive::PrintLog).await.map(drop)
    }

    /// Returns the next piece of the latest requested log, and whether it is the final piece.
    ///
    /// # Errors
    ///
    /// If the client is gone.
    pub async fn log_piece(&mut self) -> io::Result<(Bytes, bool)> {
        let asked = self.asked;
        self.answer(|answer| match answer {
            Driving::Log { id, lines, last } if id == asked => Some((lines, last)),
            Driving::HandedOver(_) | Driving::State(..) | Driving::Log { .. } => None,
        })
        .await
    }

    /// Returns the client's process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    async fn ask(&mut self, question: impl FnOnce(u64) -> Drive) -> io::Result<u64> {
        self.asked += 1;
        self.send_order(&question(self.asked)).await?;
        Ok(self.asked)
    }

    async fn send_order(&mut self, order: &Drive) -> io::Result<()> {
        self.orders.send(Bytes::from(codec::encode(order))).await
    }

    /// Returns the first answer that `wanted` accepts, and drops answers to abandoned requests.
    async fn answer<T>(&mut self, wanted: impl Fn(Driving) -> Option<T>) -> io::Result<T> {
        loop {
            let frame = self.answers.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
            let answer = codec::decode(&frame).map_err(io::Error::other)?;
            if let Some(found) = wanted(answer) {
                return Ok(found);
            }
        }
    }
}

/// Returns the frame codec of both pipes.
pub(super) fn frames() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec()
}
