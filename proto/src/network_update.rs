//! The message `NetworkUpdate` with its changes left encoded, so that the leader encodes each once for all hosts.
//!
//! On the wire, a field of bytes is the same as a field with a message.

use dunlin_model::Invalid;
use dunlin_model::network as model;
use prost::Message;
use prost::bytes::Bytes;

use crate::{read, v1};

/// Stands in for the generated type.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct NetworkUpdate {
    /// The changes begin with an empty table.
    #[prost(bool, tag = "1")]
    pub complete: bool,
    /// Each is a [`v1::NetworkChange`].
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub changes: Vec<Bytes>,
    /// Identifies the resulting table.
    #[prost(fixed64, tag = "3")]
    pub digest: u64,
}

impl NetworkUpdate {
    /// Encodes one of its changes.
    #[must_use]
    pub fn encode_change(change: model::NetworkChange) -> Bytes {
        v1::NetworkChange::from(change).encode_to_vec().into()
    }
}

impl TryFrom<NetworkUpdate> for model::NetworkUpdate {
    type Error = Invalid;

    fn try_from(NetworkUpdate { complete, changes, digest }: NetworkUpdate) -> Result<Self, Invalid> {
        let decode = |change: Bytes| {
            let malformed =
                |error: prost::DecodeError| Invalid::new("changes", error.to_string(), "a message");
            read(v1::NetworkChange::decode(change).map_err(malformed)?, "changes")
        };
        Ok(Self { complete, changes: changes.into_iter().map(decode).collect::<Result<_, _>>()?, digest })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the `.proto` file declares it, and as older releases read it.
    #[derive(Clone, PartialEq, Message)]
    struct Declared {
        #[prost(message, repeated, tag = "2")]
        changes: Vec<v1::NetworkChange>,
    }

    #[test]
    fn it_is_encoded_like_the_declared_message() {
        let change = model::NetworkChange::Controllers { value: vec!["one:7441".to_owned()] };
        let update = NetworkUpdate {
            changes: vec![NetworkUpdate::encode_change(change.clone())],
            ..Default::default()
        };
        assert_eq!(update.encode_to_vec(), Declared { changes: vec![change.clone().into()] }.encode_to_vec());
        assert_eq!(model::NetworkUpdate::try_from(update).unwrap().changes, [change]);
    }
}
