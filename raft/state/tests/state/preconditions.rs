//! Commands that depend on a revision.

use spanmq_state::command::ClusterCommand;
use spanmq_state::{Batch, Changes, Command, Reply, State, Subject};

fn set(key: &str) -> Command {
    Command::Cluster(ClusterCommand::PutSetting { key: key.into(), value: Some("1".into()) })
}

#[test]
fn failed_precondition_skips_exactly_its_commands() {
    let (mut state, subject) = (State::default(), |key: &str| Subject::Setting(key.into()));
    let commands = [
        Command::if_unchanged(subject("a"), 0, vec![set("a")]),
        Command::if_unchanged(subject("a"), 0, vec![set("b"), set("c")]),
        vec![set("d")],
    ];
    let replies = state.apply(7, &Batch::new(commands.concat()), &mut Changes::default());
    assert_eq!((replies.len(), &replies[0]), (6, &Reply::Satisfied));
    assert_eq!(replies[2..5], vec![Reply::Outdated { revision: 7 }; 3]);
    assert_eq!(["a", "b", "c", "d"].map(|key| state.revision_of(&subject(key))), [7, 0, 0, 7]);
}
