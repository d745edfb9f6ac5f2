//! Decides whether a link uses TLS if its settings leave out `ssl.enable` (C-5).

use super::{LinkConfig, Receiver, Scheme, ServerName};

/// The port that IANA has registered for MQTT over TLS.
const TLS_PORT: u16 = 8883;

impl LinkConfig {
    pub(super) fn is_http(&self) -> bool {
        self.sink.as_ref().is_some_and(|sink| matches!(sink.receiver, Receiver::Http(_)))
    }

    /// The first setting that makes sense only with TLS. A URL has a scheme, so its port says nothing.
    pub(super) fn sign_of_tls(&self) -> Option<&'static str> {
        let (ssl, server) = (&self.ssl, &self.server);
        let has_port = server.addresses().iter().any(|it| it.port == TLS_PORT);
        let has_name = matches!(ssl.server_name_indication, ServerName::Name(_));
        let signs = [
            ("ssl.cacertfile", ssl.cacertfile.is_some()),
            ("ssl.certfile", ssl.certfile.is_some()),
            ("ssl.keyfile", ssl.keyfile.is_some()),
            ("ssl.server_name_indication", has_name),
            ("ssl.alpn", !ssl.alpn.is_empty()),
            ("mqtts://", server.scheme() == Some(Scheme::Mqtts)),
            ("port 8883", has_port && !self.is_http()),
        ];
        signs.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
    }
}

/// The default of `ssl.enable` for `link`, which replaces `stored`. A sign of TLS turns it on. But a
/// link that keeps an address of its remote also keeps TLS, or its lack of TLS despite such a sign.
pub(super) fn is_implied(link: &LinkConfig, stored: Option<&LinkConfig>) -> bool {
    let shares_address = |old: &&LinkConfig| {
        link.server.addresses().iter().any(|it| old.server.addresses().contains(it))
    };
    match stored.filter(shares_address) {
        Some(old) if old.ssl.enable && !link.is_http() => true,
        Some(old) if !old.ssl.enable && old.sign_of_tls().is_some() => false,
        _ => link.sign_of_tls().is_some(),
    }
}
