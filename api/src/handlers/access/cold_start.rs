//! `/authentication/{id}/cold_start`: how long the password checks take when no member has any cached.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use spanmq_access::User;
use spanmq_api_model::ColdStart;
use spanmq_state::State;

use super::blocking;
use super::mqtt_users::check_id;
use crate::error::ApiResult;
use crate::ports::PasswordSetup;
use crate::records::mqtt_users;
use crate::shared::Shared;
use crate::table::{Table, op};

pub(super) fn endpoints(table: &mut Table) {
    let summary = "Estimates how long all MQTT users take to log in after all nodes were stopped at \
                   once. It reads every user, and times one password check of each algorithm.";
    table.get(
        "/authentication/{id}/cold_start",
        op("mqtt users", summary).json::<ColdStart>(200).fails(&[404, 503]),
        estimate,
    );
}

async fn estimate(shared: web::Data<Shared>, id: web::Path<String>) -> ApiResult<HttpResponse> {
    check_id(&id)?;
    let PasswordSetup { in_files: mut hashes, threads, .. } = shared.node.password_setup();
    let state = shared.node.get(State::clone);
    let nodes = state.cluster().members().count().max(1);
    let hashes = blocking(move || {
        mqtt_users(&state, None)
            .filter_map(|(_, it)| User::from_record(it.record.reveal()).ok())
            .for_each(|user| hashes.add(&user.password));
        Ok(hashes)
    });
    let (mut slow_passwords, mut work) = (0, Duration::ZERO);
    for (count, sample) in hashes.await?.into_samples() {
        slow_passwords += count;
        work += shared.passwords.time(sample).await?.mul_f64(count as f64);
    }
    let duration_ms = (work.as_millis() / (nodes * threads) as u128) as u64;
    Ok(HttpResponse::Ok().json(ColdStart { slow_passwords, nodes, threads, duration_ms }))
}
