//! The CONNECT packet.

use super::packet::{self, Properties, Property, Version};

/// The fields of a CONNECT. `Connect::new("id")` is a clean start without credentials.
#[derive(Debug, Clone, Default)]
pub struct Connect {
    pub version: Version,
    /// The protocol name and level, if they differ from those of `version`.
    pub protocol: Option<(&'static str, u8)>,
    pub client_id: String,
    pub resume: bool,
    pub keep_alive_s: u16,
    pub username: Option<String>,
    pub password: Option<Vec<u8>>,
    pub properties: Properties,
    pub will: Option<Will>,
}

/// The will message of a CONNECT.
#[derive(Debug, Clone, Default)]
pub struct Will {
    pub topic: String,
    pub payload: Vec<u8>,
    pub qos: u8,
    pub retain: bool,
    pub properties: Properties,
}

impl Connect {
    #[must_use]
    pub fn new(client_id: &str) -> Self {
        Self { client_id: client_id.to_owned(), ..Self::default() }
    }

    /// Requests a persistent session: resumes an existing one, and in MQTT 5.0 sets an expiry of
    /// one hour.
    #[must_use]
    pub fn persistent(mut self) -> Self {
        self.resume = true;
        if self.version == Version::V5 {
            self.properties.push(Property::Four(0x11, 3_600));
        }
        self
    }

    #[must_use]
    pub fn v311(mut self) -> Self {
        self.version = Version::V311;
        self
    }

    /// Sets a username without a password.
    #[must_use]
    pub fn user(mut self, username: &str) -> Self {
        self.username = Some(username.to_owned());
        self
    }

    #[must_use]
    pub fn login(mut self, username: &str, password: &str) -> Self {
        self.username = Some(username.to_owned());
        self.password = Some(password.as_bytes().to_vec());
        self
    }

    #[must_use]
    pub fn property(mut self, property: Property) -> Self {
        self.properties.push(property);
        self
    }

    #[must_use]
    pub fn will(mut self, topic: &str, payload: &[u8], qos: u8, retain: bool) -> Self {
        let (topic, payload) = (topic.to_owned(), payload.to_vec());
        self.will = Some(Will { topic, payload, qos, retain, properties: Vec::new() });
        self
    }

    /// Encodes the CONNECT packet.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let v5 = self.version == Version::V5;
        let mut body = Vec::new();
        let (name, level) = self.protocol.unwrap_or(("MQTT", if v5 { 5 } else { 4 }));
        packet::binary(&mut body, name.as_bytes());
        body.push(level);
        let mut flags = u8::from(!self.resume) << 1;
        flags |= u8::from(self.username.is_some()) << 7 | u8::from(self.password.is_some()) << 6;
        if let Some(will) = &self.will {
            flags |= 4 | will.qos << 3 | u8::from(will.retain) << 5;
        }
        body.push(flags);
        body.extend_from_slice(&self.keep_alive_s.to_be_bytes());
        if v5 {
            packet::properties(&mut body, &self.properties);
        }
        packet::binary(&mut body, self.client_id.as_bytes());
        if let Some(will) = &self.will {
            if v5 {
                packet::properties(&mut body, &will.properties);
            }
            packet::binary(&mut body, will.topic.as_bytes());
            packet::binary(&mut body, &will.payload);
        }
        for text in [self.username.as_deref().map(str::as_bytes), self.password.as_deref()] {
            text.into_iter().for_each(|text| packet::binary(&mut body, text));
        }
        let mut out = Vec::new();
        packet::frame(&mut out, 0x10, &body);
        out
    }
}
