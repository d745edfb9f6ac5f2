//! Metrics of requests to the HTTP services that authenticate and authorize MQTT clients.

use super::text::{Kind, Text};
use crate::ports::AuthServiceView;

pub(super) fn write(text: &mut Text, views: &[AuthServiceView]) {
    for view in views {
        let results = [
            ("answered", view.answered),
            ("failed", view.failed),
            ("busy", view.busy),
            ("cached", view.cached),
        ];
        for (result, count) in results {
            let help = "Requests for HTTP authentication, authorization and JWKS: answered, failed, \
                        refused or abandoned in the queue, or served from the node cache.";
            let labels = [("kind", view.kind), ("result", result)];
            text.add(Kind::Counter, "auth_requests_total", help, &labels, count as f64);
        }
        let kind = [("kind", view.kind)];
        let help = "Requests queued for an HTTP authentication, authorization or JWKS service.";
        text.add(Kind::Gauge, "auth_requests_waiting", help, &kind, view.waiting as f64);
        let help = "Responses evicted from a full node cache before they expired.";
        text.add(Kind::Counter, "auth_cache_evictions_total", help, &kind, view.evicted as f64);
    }
}
