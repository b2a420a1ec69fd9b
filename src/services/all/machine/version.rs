//! The versions of the service `all`, and the commands that each has introduced.

use crate::wire::service_tag::{self, DEADLINE, ROOM, TOPIC};

/// A version of the service. Its number is the first byte of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Version {
    #[default]
    V1 = 1,
    /// Adds topics, deadlines and moderation. Released in 0.4.0, and closed.
    V2 = 2,
    /// Keys and producers expire by measured time. Topics get kept events, conditional deletions,
    /// exact gaps and shares. The lock and the poll service have their version 2.
    V3 = 3,
    /// Tells keys from event topics, and withholds the replaced values of keys. Tables are hashed
    /// with XXH3.
    V4 = 4,
}

/// For each version: the number of the room's commands that it knows. The encoding of a command
/// begins with its number.
const ROOM_COMMANDS: [(Version, u8); 4] =
    [(Version::V1, 9), (Version::V2, 10), (Version::V3, 10), (Version::V4, 10)];

/// The number of `Write` among the commands of topics.
const TOPIC_WRITE: u8 = 2;

/// The number of `Key` among the commands of topics.
const TOPIC_KEY: u8 = 3;

impl Version {
    pub(super) const NEWEST: Version = Version::V4;

    /// Returns the version with this number, if this program knows it.
    pub(super) fn numbered(number: u32) -> Option<Version> {
        ROOM_COMMANDS.iter().map(|(version, _)| *version).find(|it| *it as u32 == number)
    }

    /// Returns the version that introduced a command. Bytes that no version knows need none: all
    /// versions refuse them alike.
    pub(super) fn required_by(command: &[u8]) -> Version {
        match service_tag::split_deadline(command) {
            (Some(_), inner) => Version::required_by_inner(inner).max(Version::V2),
            (None, _) => Version::required_by_inner(command),
        }
    }

    fn required_by_inner(command: &[u8]) -> Version {
        match command {
            [ROOM, number, ..] => {
                let first = ROOM_COMMANDS.iter().find(|(_, count)| number < count);
                first.map_or(Version::V1, |(version, _)| *version)
            }
            [TOPIC, TOPIC_KEY, ..] => Version::V4,
            [TOPIC, TOPIC_WRITE, ..] => Version::V3,
            [TOPIC | DEADLINE, ..] => Version::V2,
            _ => Version::V1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::all::{Command, topics};
    use crate::wire::codec;

    /// Whether a type has a variant with this number. Zeros are a valid value of every field.
    fn has_variant<T: serde::de::DeserializeOwned>(number: u8) -> bool {
        codec::decode_prefix::<T>(&[&[number][..], &[0; 256]].concat()).is_ok()
    }

    /// Fails if a command is added without a version, so that it would count as a released one.
    #[test]
    fn every_command_has_its_version() {
        let required = [0, 8, 9, 10].map(|number| Version::required_by(&[ROOM, number]));
        assert_eq!(required, [Version::V1, Version::V1, Version::V2, Version::V1]);
        let (newest, count) = ROOM_COMMANDS[ROOM_COMMANDS.len() - 1];
        assert_eq!(newest, Version::NEWEST);
        assert!(has_variant::<Command>(count - 1) && !has_variant::<Command>(count));
        assert!(has_variant::<topics::Command>(TOPIC_KEY));
        assert!(!has_variant::<topics::Command>(TOPIC_KEY + 1));
    }
}
