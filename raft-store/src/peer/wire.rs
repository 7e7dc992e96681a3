//! The bytes of messages between nodes: the number of the message, then its content.
//!
//! Nodes of all releases understand each other, so a number never gets another message. It is written as the
//! position of an enum's variant, as in the first release. New messages of the store get numbers from 64 on,
//! because lower ones belong to the application above it.

use std::{fmt, marker::PhantomData, ops::RangeInclusive};

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{EnumAccess, SeqAccess, VariantAccess, Visitor},
    ser::SerializeTuple as _,
};

use super::{Opaque, PeerReply, PeerRequest};

impl Opaque {
    /// The numbers of the application's requests.
    pub const REQUESTS: RangeInclusive<u32> = 9..=63;
    /// The numbers of the application's replies.
    pub const REPLIES: RangeInclusive<u32> = 7..=63;
    /// These replies have a length before their content, which is then copied at once and not byte by byte.
    const LARGE_REPLIES: RangeInclusive<u32> = 40..=55;
}

impl PeerRequest {
    /// Returns the content of an application request. It is encoded without a length, and fills the rest of the frame.
    pub fn trailing_bytes(&mut self) -> Option<&mut Bytes> {
        let Self::Application(Opaque { content, .. }) = self else { return None };
        Some(content)
    }
}

impl PeerReply {
    /// Returns the content of an application reply, if it is encoded without a length and fills the rest of the frame.
    pub fn trailing_bytes(&mut self) -> Option<&mut Bytes> {
        let Self::Application(Opaque { number, content }) = self else { return None };
        let has_length = Opaque::LARGE_REPLIES.contains(number);
        if has_length { None } else { Some(content) }
    }
}

impl Serialize for PeerRequest {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Append(bytes) => write(to, 0, bytes),
            Self::Vote(bytes) => write(to, 1, bytes),
            Self::PreVote(bytes) => write(to, 2, bytes),
            Self::TransferLeader(bytes) => write(to, 3, bytes),
            Self::Snapshot(step) => write(to, 4, step),
            Self::Forward(batch) => write(to, 5, batch),
            Self::ReadIndex => write(to, 6, &()),
            Self::Heartbeat(heartbeat) => write(to, 7, heartbeat),
            Self::IsEmpty => write(to, 8, &()),
            Self::Application(Opaque { number, content }) => {
                write(to, *number, &TrailingBytes(content.clone()))
            }
            Self::Ready(ready) => write(to, 64, ready),
            Self::Members => write(to, 65, &()),
            Self::Lead(node) => write(to, 66, node),
            Self::FetchSnapshot(step) => write(to, 67, step),
            Self::ReadIndexWith(vote) => write(to, 68, vote),
            Self::GivenVote => write(to, 69, &()),
        }
    }
}

impl NumberedMessage for PeerRequest {
    fn read<'de, A: VariantAccess<'de>>(number: u32, content: A) -> Result<Self, A::Error> {
        Ok(match number {
            0 => Self::Append(content.newtype_variant()?),
            1 => Self::Vote(content.newtype_variant()?),
            2 => Self::PreVote(content.newtype_variant()?),
            3 => Self::TransferLeader(content.newtype_variant()?),
            4 => Self::Snapshot(content.newtype_variant()?),
            5 => Self::Forward(content.newtype_variant()?),
            6 => {
                content.unit_variant()?;
                Self::ReadIndex
            }
            7 => Self::Heartbeat(content.newtype_variant()?),
            8 => {
                content.unit_variant()?;
                Self::IsEmpty
            }
            _ if Opaque::REQUESTS.contains(&number) => Self::Application(opaque(number, content)?),
            64 => Self::Ready(content.newtype_variant()?),
            65 => {
                content.unit_variant()?;
                Self::Members
            }
            66 => Self::Lead(content.newtype_variant()?),
            67 => Self::FetchSnapshot(content.newtype_variant()?),
            68 => Self::ReadIndexWith(content.newtype_variant()?),
            69 => {
                content.unit_variant()?;
                Self::GivenVote
            }
            _ => return Err(unknown(number)),
        })
    }
}

impl Serialize for PeerReply {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Raft(bytes) => write(to, 0, bytes),
            Self::Snapshot(response) => write(to, 1, response),
            Self::Forwarded(result) => write(to, 2, result),
            Self::ReadIndex(result) => write(to, 3, result),
            Self::Heartbeat(reply) => write(to, 4, reply),
            Self::IsEmpty(is_empty) => write(to, 5, is_empty),
            Self::Failed(reason) => write(to, 6, reason),
            Self::Application(Opaque { number, content }) if Opaque::LARGE_REPLIES.contains(number) => {
                write(to, *number, content)
            }
            Self::Application(Opaque { number, content }) => {
                write(to, *number, &TrailingBytes(content.clone()))
            }
            Self::Ready(planned) => write(to, 64, planned),
            Self::Members(peers) => write(to, 65, peers),
            Self::Lead(result) => write(to, 66, result),
            Self::FetchedSnapshot(result) => write(to, 67, result),
            Self::GivenVote(vote) => write(to, 68, vote),
        }
    }
}

impl NumberedMessage for PeerReply {
    fn read<'de, A: VariantAccess<'de>>(number: u32, content: A) -> Result<Self, A::Error> {
        Ok(match number {
            0 => Self::Raft(content.newtype_variant()?),
            1 => Self::Snapshot(content.newtype_variant()?),
            2 => Self::Forwarded(content.newtype_variant()?),
            3 => Self::ReadIndex(content.newtype_variant()?),
            4 => Self::Heartbeat(content.newtype_variant()?),
            5 => Self::IsEmpty(content.newtype_variant()?),
            6 => Self::Failed(content.newtype_variant()?),
            _ if Opaque::LARGE_REPLIES.contains(&number) => {
                Self::Application(Opaque { number, content: content.newtype_variant()? })
            }
            _ if Opaque::REPLIES.contains(&number) => Self::Application(opaque(number, content)?),
            64 => Self::Ready(content.newtype_variant()?),
            65 => Self::Members(content.newtype_variant()?),
            66 => Self::Lead(content.newtype_variant()?),
            67 => Self::FetchedSnapshot(content.newtype_variant()?),
            68 => Self::GivenVote(content.newtype_variant()?),
            _ => return Err(unknown(number)),
        })
    }
}

impl<'de> Deserialize<'de> for PeerRequest {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_enum("PeerRequest", &[], Message(PhantomData))
    }
}

impl<'de> Deserialize<'de> for PeerReply {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_enum("PeerReply", &[], Message(PhantomData))
    }
}

/// An enum of numbered messages.
trait NumberedMessage: Sized {
    fn read<'de, A: VariantAccess<'de>>(number: u32, content: A) -> Result<Self, A::Error>;
}

struct Message<T>(PhantomData<T>);

impl<'de, T: NumberedMessage> Visitor<'de> for Message<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message between nodes")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, message: A) -> Result<T, A::Error> {
        let (number, content) = message.variant::<u32>()?;
        T::read(number, content)
    }
}

fn write<S: Serializer, T: Serialize>(to: S, number: u32, content: &T) -> Result<S::Ok, S::Error> {
    to.serialize_newtype_variant("", number, "", content)
}

fn opaque<'de, A: VariantAccess<'de>>(number: u32, content: A) -> Result<Opaque, A::Error> {
    let TrailingBytes(content) = content.newtype_variant()?;
    Ok(Opaque { number, content })
}

fn unknown<E: serde::de::Error>(number: u32) -> E {
    E::custom(format_args!("no message has the number {number}"))
}

/// Bytes up to the end of the frame. A message is the last thing in its frame, so these need no length before
/// them.
struct TrailingBytes(Bytes);

impl Serialize for TrailingBytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut bytes = to.serialize_tuple(self.0.len())?;
        for byte in &self.0 {
            bytes.serialize_element(byte)?;
        }
        bytes.end()
    }
}

impl<'de> Deserialize<'de> for TrailingBytes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct ToTheEnd;

        impl<'de> Visitor<'de> for ToTheEnd {
            type Value = TrailingBytes;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<TrailingBytes, A::Error> {
                let mut bytes = Vec::new();
                // Reading a byte fails only at the end of the frame.
                while let Ok(Some(byte)) = elements.next_element() {
                    bytes.push(byte);
                }
                Ok(TrailingBytes(bytes.into()))
            }
        }
        from.deserialize_tuple(usize::MAX, ToTheEnd)
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        ids::NodeId,
        machine::versions::{UpgradeChoice, UpgradeReadiness},
        time::Timestamp,
    };

    use super::*;
    use crate::peer::{FetchStep, GivenVote, HeartbeatReply, KnownPeer, SnapshotStep};

    /// Checks the bytes of a message, and that it can be read.
    fn check<T: Serialize + for<'de> Deserialize<'de> + PartialEq + fmt::Debug>(message: &T, expected: &str) {
        let bytes = postcard::to_stdvec(message).unwrap();
        let hex = capstan_model::ids::hex(&bytes);
        assert_eq!(hex, expected, "{message:?}");
        assert_eq!(postcard::from_bytes::<T>(&bytes).as_ref(), Ok(message));
    }

    #[test]
    fn only_large_replies_of_the_program_have_a_length() {
        let reply = |number| PeerReply::Application(Opaque { number, content: "db".into() });
        check(&reply(26), "1a6462");
        check(&reply(46), "2e026462");
    }

    #[test]
    fn later_messages_have_numbers_above_those_of_the_program() {
        let since = Timestamp(300);
        let without = vec![NodeId(4)];
        let ready =
            UpgradeReadiness { node: NodeId(3), newest: 2, since, choice: UpgradeChoice::Now, without };
        check(&PeerRequest::Ready(ready), "400302ac02020104");
        check(&PeerRequest::Members, "41");
        check(&PeerRequest::Lead(NodeId(3)), "4203");
        let peer = KnownPeer { node: NodeId(1), key: None, address: "a:1".into() };
        check(&PeerReply::Ready(Ok(None)), "400000");
        check(&PeerReply::Members(vec![peer]), "4101010003613a31");
        check(&PeerReply::Lead(Err("no".to_owned())), "4201026e6f");
        let acknowledged = HeartbeatReply::AcknowledgedAt { median: None, checksum: None, committed: 300 };
        check(&PeerReply::Heartbeat(acknowledged), "04030000ac02");
        check(&PeerRequest::FetchSnapshot(FetchStep::Begin { index: 300 }), "4300ac02");
        check(
            &PeerRequest::FetchSnapshot(FetchStep::Chunk { transfer: 1, file: 2, offset: 3 }),
            "4301010203",
        );
        let chunk = SnapshotStep::Chunk { transfer: 1, file: 2, offset: 3, bytes: "db".into() };
        check(&PeerReply::FetchedSnapshot(Ok(chunk)), "430001010203026462");
        let vote = GivenVote { term: 300, candidate: NodeId(3) };
        check(&PeerRequest::ReadIndexWith(vote), "44ac0203");
        check(&PeerRequest::GivenVote, "45");
        check(&PeerReply::GivenVote(Some(vote)), "4401ac0203");
    }
}
