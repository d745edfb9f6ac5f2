//! The relay handshake: describes a relayed client to the node that has its session.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spanmq_session::Limits;

use super::listener::ListenerState;
use super::waiting::Waited;
use crate::codec::Connect;
use crate::config::{ListenerConfig, Transport};
use crate::ports::{Client, UserLogin};
use crate::rate::Rates;

/// The format version, sent as the first byte.
const VERSION: u8 = 3;
/// Maximum size of an encoded handshake; the will accounts for most of it.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The first message of a relayed connection: the client's authenticated identity, its CONNECT
/// without the password, and the limits of its listener.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RelayHandshake {
    pub(crate) client: Client,
    pub(crate) connect: Connect,
    packet_bytes_max: u32,
    keep_alive_max_s: u16,
    idle_timeout: Duration,
    rates: Rates,
    pub(crate) waited: Option<Waited>,
    /// The field of `client` that its own encoding skips.
    login: Option<UserLogin>,
}

impl RelayHandshake {
    pub(crate) fn new(client: &Arc<Client>, connect: &Connect, listener: &ListenerConfig) -> Self {
        Self {
            client: Client::clone(client),
            connect: Connect { password: None, ..connect.clone() },
            packet_bytes_max: listener.packet_bytes_max,
            keep_alive_max_s: listener.keep_alive_max_s,
            idle_timeout: listener.idle_timeout,
            rates: listener.rates,
            waited: None,
            login: client.login,
        }
    }

    /// Encodes the handshake. Returns `None` if the will is too large to fit into a frame.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        let mut out = vec![VERSION];
        let config = bincode::config::standard();
        bincode::serde::encode_into_std_write(self, &mut out, config).ok()?;
        (out.len() <= BYTES_MAX).then(|| out.into())
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&version, rest) = bytes.split_first()?;
        let config = bincode::config::standard().with_limit::<BYTES_MAX>();
        let read = (version == VERSION).then(|| bincode::serde::decode_from_slice(rest, config));
        match read {
            Some(Ok((handshake @ Self { login, .. }, _))) => {
                Some(Self { client: Client { login, ..handshake.client }, ..handshake })
            }
            Some(Err(error)) => {
                tracing::error!(%error, "cannot decode a peer's handshake for a relayed client");
                None
            }
            None => {
                tracing::error!(
                    version,
                    "a peer's handshake for a relayed client has an unknown version"
                );
                None
            }
        }
    }

    /// Rebuilds the settings of the client's listener that matter on the receiving node.
    pub(crate) fn listener(&self) -> ListenerConfig {
        let nowhere = ([0, 0, 0, 0], 0).into();
        ListenerConfig {
            packet_bytes_max: self.packet_bytes_max,
            keep_alive_max_s: self.keep_alive_max_s,
            idle_timeout: self.idle_timeout,
            zone: self.client.zone.clone(),
            rates: self.rates,
            ..ListenerConfig::new(&self.client.listener, nowhere, Transport::Tcp)
        }
    }

    pub(crate) fn matches_listener(&self, listener: &ListenerConfig) -> bool {
        listener.name == self.client.listener
            && listener.zone == self.client.zone
            && listener.packet_bytes_max == self.packet_bytes_max
            && listener.keep_alive_max_s == self.keep_alive_max_s
            && listener.idle_timeout == self.idle_timeout
            && listener.rates == self.rates
    }
}

/// Maximum number of cached listener configurations of other nodes.
const LISTENERS_MAX: usize = 64;

/// Cache of the settings of other nodes' listeners, for connections that are relayed here.
#[derive(Debug, Default)]
pub(crate) struct RemoteListeners(Mutex<Vec<Arc<ListenerState>>>);

impl RemoteListeners {
    pub(crate) fn find(&self, handshake: &RelayHandshake, limits: &Limits) -> Arc<ListenerState> {
        let mut known = self.0.lock();
        if let Some(listener) = known.iter().find(|known| handshake.matches_listener(&known.config))
        {
            return listener.clone();
        }
        if known.len() >= LISTENERS_MAX {
            known.clear();
        }
        let listener = Arc::new(ListenerState::new(handshake.listener(), None, limits));
        known.push(listener.clone());
        listener
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Password, Will};
    use crate::net::waiting::Late;
    use spanmq_session::{Properties, ProtocolVersion, QoS};

    fn client() -> Arc<Client> {
        Arc::new(Client {
            client_id: "c".into(),
            username: Some("u".into()),
            cert_cn: None,
            peer: Some(([10, 0, 0, 1], 5).into()),
            listener: "tcp:default".into(),
            zone: "default".into(),
            version: ProtocolVersion::V5,
            principal: "u:u".into(),
            is_superuser: false,
            cert_subject: None,
            listener_port: 0,
            grant: None,
            login: None,
        })
    }

    #[test]
    fn relay_handshake_round_trips_without_the_password() {
        let client = client();
        let will = Will {
            topic: "w".into(),
            payload: "gone".into(),
            qos: QoS::AtLeastOnce,
            retain: true,
            delay_secs: 5,
            properties: Properties::default(),
        };
        let connect = Connect {
            version: ProtocolVersion::V5,
            is_bridge: false,
            clean_start: false,
            keep_alive: 60,
            client_id: "c".into(),
            username: Some("u".into()),
            password: Some(Password("secret".into())),
            will: Some(will),
            session_expiry_secs: 600,
            receive_max: Some(10),
            max_packet_size: None,
            topic_alias_max: 0,
            request_problem_info: true,
            request_response_info: false,
            has_auth_method: false,
        };
        let bind = ([127, 0, 0, 1], 1883).into();
        let listener = ListenerConfig::new("tcp:default", bind, Transport::Tcp);
        let bytes = RelayHandshake::new(&client, &connect, &listener).encode().unwrap();
        assert!(!bytes.windows(6).any(|part| part == b"secret"));
        // The encoding is part of the cluster protocol.
        let golden =
            b"\x03\x01c\x01\x01u\x00\x01\x00\n\x00\x00\x01\x05\x0btcp:default\x07default\x02\x03u:\
              u\x00\x00\x00\x00\
              \x02\x00\x00<\x01c\x01\x01u\x00\x01\x01w\x04gone\x01\x01\x05\x00\x00\x00\x00\
              \x00\x00\xfbX\x02\x01\n\x00\x00\x01\x00\x00\xfc\x00\x00\x10\x00\x00\xfc\x80Q\x01\x00\
              \x00\x00\x00\x00\x00\x00\x00\x00\x00\x00";
        assert_eq!(bytes.escape_ascii().to_string(), golden.escape_ascii().to_string());
        let read = RelayHandshake::decode(&bytes).unwrap();
        assert_eq!(read.client, *client);
        assert_eq!(read.connect, Connect { password: None, ..connect.clone() });
        assert!(read.matches_listener(&read.listener()) && read.matches_listener(&listener));
        assert!(RelayHandshake::decode(&bytes[..bytes.len() - 1]).is_none());
        assert!(RelayHandshake::decode(&[&[1], &bytes[1..]].concat()).is_none());

        let late = Some(Late { keeps_will: true, may_have_qos_2: false });
        let waited = Some(Waited { since_ms: 7, stamp: 8, late });
        let longer = RelayHandshake { waited, ..read }.encode().unwrap();
        assert_eq!(RelayHandshake::decode(&longer).unwrap().waited, waited);

        let login = Some(UserLogin { file_of: Some(2), read_at: 9 });
        let user = Arc::new(Client { login, ..Client::clone(&client) });
        let bytes = RelayHandshake::new(&user, &connect, &listener).encode().unwrap();
        assert_eq!(RelayHandshake::decode(&bytes).unwrap().client, *user);
    }
}
