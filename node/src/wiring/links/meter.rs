//! Lets the broker charge the connections of remotes to the caps of their links.

use spanmq_link_protocol::binding::ClientIdentity;
use spanmq_link_protocol::ids::base_of;
use spanmq_link_protocol::retained::READER_SUFFIX;
use spanmq_linking::{InboundMeter, Linking};
use spanmq_mqtt::ports::{Client, LinkMeter};

/// All connections are counted, but only the reader of a retained sync is limited. On the others this
/// cluster only acknowledges, and the remote's half of the link has its own cap.
struct Metered {
    meter: InboundMeter,
    is_reader: bool,
}

pub(super) fn of(linking: &Linking, client: &Client) -> Option<Box<dyn LinkMeter>> {
    base_of(&client.client_id)?;
    let meter = linking.meter_of(&identity(client))?;
    Some(Box::new(Metered { meter, is_reader: client.client_id.ends_with(READER_SUFFIX) }))
}

pub(super) fn identity(client: &Client) -> ClientIdentity {
    ClientIdentity {
        client_id: client.client_id.to_string(),
        username: client.verified_username().map(ToString::to_string),
        cert_cn: client.cert_cn.as_deref().map(str::to_owned),
    }
}

impl LinkMeter for Metered {
    fn count(&self, sent: u64, received: u64) -> bool {
        self.meter.count(sent, received)
    }

    fn allowance(&self) -> Option<usize> {
        self.is_reader.then(|| self.meter.allowance())?
    }

    fn is_used_up(&self) -> bool {
        self.is_reader && self.meter.is_used_up()
    }
}
