//! Remotes that limit the link's state message, or disconnect at it.

use super::*;
use crate::mqtt::state_topic::STATE_ID;

/// A link with a state topic that has just connected, and the commands that followed.
fn connected(change: impl FnOnce(&mut Remote)) -> (Rig, Vec<Command>) {
    let mut rig = Rig::new(change);
    let link = link(json!({ "mqtt": { "state_topic": "links/us" } }));
    rig.machine = Session::new(link.into(), Filters::new(), Box::new(|| 0), rig.now);
    rig.want([""; 0]);
    let commands = rig.wait(0);
    (rig, commands)
}

/// The packet ID and retain flag of the state message among `commands`.
fn state_message(commands: Vec<Command>) -> Option<(Option<NonZeroU16>, bool)> {
    commands.into_iter().find_map(|it| match it {
        Command::Publish { id, record, .. } if &*record.topic == "links/us" => {
            Some((id, record.retain))
        }
        _ => None,
    })
}

fn is_warned(rig: &Rig) -> bool {
    let (_, warnings) = rig.machine.report("n", false).unwrap();
    warnings.iter().any(|it| it.word == ReasonWord::StateTopicRefused)
}

#[test]
fn state_message_keeps_to_the_limits_of_the_remote() {
    assert_eq!(state_message(connected(|_| {}).1), Some((Some(STATE_ID), true)));
    let (mut rig, commands) = connected(|it| (it.maximum_qos, it.retain_available) = (0, false));
    assert_eq!(state_message(commands), Some((None, false)));
    assert_eq!((state_message(rig.wait(60)), is_warned(&rig)), (None, false));
}

#[test]
fn link_runs_without_a_state_message_at_which_the_remote_disconnects() {
    let (mut rig, _) = connected(|_| {});
    let reconnect = |rig: &mut Rig| {
        rig.step(Event::Lost(ReasonWord::AclDenied.into()));
        state_message(rig.wait(2)).is_some()
    };
    assert!(reconnect(&mut rig), "one disconnect can be chance");
    for pause_s in [30, 60] {
        assert!(!reconnect(&mut rig) && is_warned(&rig));
        assert!(!reconnect(&mut rig), "another disconnect does not restart the pause");
        assert_eq!(state_message(rig.wait(pause_s - 5)), None);
        assert!(state_message(rig.wait(1)).is_some());
    }
    rig.step(Event::PubAck { id: STATE_ID, code: 0.into() });
    assert!(!is_warned(&rig));
    assert!(reconnect(&mut rig));
}
