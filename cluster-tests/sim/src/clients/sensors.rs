//! Groups of sensors that share one retained will topic. Each group loses its power at once, and does not
//! return.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::connection::Client;
use crate::history::Payload;

const TOPIC: &str = "wills/all";
const GROUP: u32 = 3;
const LIFE_MAX_MS: u64 = 8_000;

pub(super) async fn run(template: Client) {
    let all = template.all.clone();
    for first in (1..).step_by(GROUP as usize) {
        while !(all.have_devices.get() && all.are_publishing.get() && !all.are_draining.get()) {
            sleep(Duration::from_millis(100)).await;
        }
        let connect = async |number: u32| {
            let (mut client, will) = (template.clone(), Payload::Will(number).encode());
            client.name = format!("{}-{number}", template.name);
            let connection = client.try_connect(|it| it.will(TOPIC, &will, 1, true)).await?;
            all.history.borrow_mut().will_is_due(number);
            Some(connection)
        };
        let connections = join_all((first..first + GROUP).map(connect)).await;
        for _ in 0..rand::random_range(0..LIFE_MAX_MS / 100) {
            if all.are_publishing.get() {
                sleep(Duration::from_millis(100)).await;
            }
        }
        tracing::info!(first, "sensors lose their power");
        drop(connections);
    }
}
