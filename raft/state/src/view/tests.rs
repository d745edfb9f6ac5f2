use super::*;
use crate::command::{LinkCommand, LinkSpec, RemoteCommand, RemoteOp, RouteChange, RouteCommand};
use crate::types::SecretText;
use crate::{Batch, Changes, Command};

struct Rig {
    state: State,
    writer: ViewWriter,
    reader: ViewReader,
    index: u64,
}

impl Rig {
    fn new() -> Self {
        let writer = ViewWriter::new();
        let reader = writer.reader();
        let mut rig = Self { state: State::default(), writer, reader, index: 0 };
        for node in [1, 2, 3] {
            rig.apply(Command::Route(RouteCommand::ReplaceNode {
                node,
                incarnation: 1,
                part: 0,
                last: true,
                routes: vec![],
            }));
        }
        rig
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        let mut changes = Changes::default();
        self.state.apply(self.index, &Batch::from(command), &mut changes);
        self.writer.absorb(changes.view, self.index);
    }

    fn route(&mut self, node: NodeId, change: RouteChange) {
        self.apply(Command::Route(RouteCommand::RouteBatch {
            node,
            incarnation: 1,
            changes: vec![change],
        }));
    }

    fn link(&mut self, command: LinkCommand) {
        self.apply(Command::Link(command));
    }

    fn learn(&mut self, peer: &str, filter: &str) {
        let (peer, actor): (Arc<str>, Arc<str>) = (peer.into(), "a".into());
        self.apply(Command::Remote(RemoteCommand::ActorInit {
            peer: peer.clone(),
            actor: actor.clone(),
            incarnation: 1,
            at_ms: 0,
        }));
        let ops = vec![RemoteOp::Add { filter: filter.into(), id: filter.into() }];
        self.apply(Command::Remote(RemoteCommand::RouteOps { peer, actor, incarnation: 1, ops }));
    }

    fn targets(&mut self, topic: &str) -> Targets {
        let mut targets = Targets::default();
        assert!(self.reader.targets(topic, &mut targets));
        targets
    }

    fn links(&mut self, topic: &str) -> Vec<String> {
        self.targets(topic).links.iter().map(ToString::to_string).collect()
    }
}

fn create(name: &str) -> LinkCommand {
    LinkCommand::Create(LinkSpec {
        name: name.into(),
        server: name.into(),
        clientid: "c".into(),
        enable: true,
        config: SecretText::new("{}"),
        counter: 0,
    })
}

#[test]
fn topic_lookup_returns_a_node_once_even_if_several_of_its_filters_match() {
    let mut rig = Rig::new();
    rig.route(2, RouteChange::Add("a/+".into()));
    rig.route(1, RouteChange::Add("a/b".into()));
    rig.route(2, RouteChange::Add("#".into()));
    let targets = rig.targets("a/b");
    assert_eq!((targets.nodes.as_slice(), targets.index), ([1, 2].as_slice(), rig.index));
    rig.route(2, RouteChange::Remove("#".into()));
    rig.route(2, RouteChange::Remove("a/+".into()));
    assert_eq!(rig.targets("a/b").nodes, [1]);
    assert_eq!(rig.reader.filters(), 1);
}

#[test]
fn topic_lookup_returns_a_shared_group_with_its_members_once_per_matching_filter() {
    let mut rig = Rig::new();
    let shared = |filter: &str, members| RouteChange::Shared {
        group: "g".into(),
        filter: filter.into(),
        members,
    };
    rig.route(1, shared("a/+", 2));
    rig.route(3, shared("a/+", 1));
    rig.route(1, shared("a/b", 1));
    let mut groups: Vec<_> = rig
        .targets("a/b")
        .groups
        .iter()
        .map(|g| (g.filter.to_string(), g.members.to_vec()))
        .collect();
    groups.sort();
    assert_eq!(groups, [("a/+".into(), vec![(1, 2), (3, 1)]), ("a/b".into(), vec![(1, 1)])]);
    assert!(rig.targets("a/b").nodes.is_empty());
}

#[test]
fn routes_of_disabled_or_deleted_links_are_not_matched_link_spec_1_6() {
    let mut rig = Rig::new();
    for name in ["eu", "ap"] {
        rig.link(create(name));
        rig.learn(name, "t/+");
    }
    rig.learn("eu", "t/1");
    assert_eq!(rig.links("t/1"), ["eu", "ap"], "one copy per remote (T-6)");
    let enabled = |enabled| LinkCommand::SetEnabled { name: "eu".into(), enabled };
    rig.link(enabled(false));
    assert_eq!(rig.links("t/1"), ["ap"]);
    rig.link(enabled(true));
    rig.link(LinkCommand::SetPaused { name: "eu".into(), paused: true });
    assert_eq!(rig.links("t/1"), ["eu", "ap"], "paused = buffer, do not send");
    rig.link(LinkCommand::Delete { name: "eu".into(), expected: None });
    assert_eq!(rig.links("t/1"), ["ap"]);
    // The new link reuses the deleted link's internal number, and must not inherit its routes.
    rig.link(create("sa"));
    rig.learn("sa", "x");
    assert_eq!((rig.links("t/1"), rig.links("x")), (vec!["ap".into()], vec!["sa".into()]));
}

#[test]
fn rebuilt_view_equals_an_incrementally_updated_view() {
    let mut rig = Rig::new();
    rig.link(create("eu"));
    rig.learn("eu", "a/#");
    rig.route(1, RouteChange::Add("a/b".into()));
    let mut writer = ViewWriter::new();
    let mut reader = writer.reader();
    writer.absorb([ViewOp::Route { filter: "old".into(), entry: None }], 1);
    writer.rebuild(&rig.state);
    let mut targets = Targets::default();
    assert!(reader.targets("a/b", &mut targets));
    assert_eq!((targets.nodes.as_slice(), targets.links.len()), ([1].as_slice(), 1));
    assert_eq!((targets.index, reader.filters()), (rig.index, 2));
    assert_eq!(reader.explain("a/b"), rig.reader.explain("a/b"));
    assert_eq!(reader.explain("a/b").len(), 2);
}

#[test]
fn topic_lookup_in_the_view_fails_after_its_writer_is_dropped() {
    let writer = ViewWriter::new();
    let mut reader = writer.factory().reader();
    drop(writer);
    assert!(!reader.targets("a", &mut Targets::default()));
}

#[test]
fn concurrent_reader_never_sees_the_view_index_decrease() {
    let mut writer = ViewWriter::new();
    let factory = writer.factory();
    let watch = std::thread::spawn(move || {
        let mut reader = factory.reader();
        let mut targets = Targets::default();
        let mut last = 0;
        while reader.targets("a", &mut targets) && last < 2000 {
            assert!(targets.index >= last);
            // The writer adds the route at even Raft indexes and removes it at odd ones.
            assert_eq!(targets.nodes.is_empty(), targets.index % 2 == 1 || targets.index == 0);
            last = targets.index;
        }
    });
    let entry = Arc::new(RouteEntry::new(vec![1], vec![]));
    for index in 1..=2000 {
        let entry = (index % 2 == 0).then(|| entry.clone());
        writer.absorb([ViewOp::Route { filter: "a".into(), entry }], index);
    }
    watch.join().unwrap();
}

#[test]
fn reused_targets_hold_only_the_groups_of_the_last_topic() {
    let (mut rig, mut targets) = (Rig::new(), Targets::default());
    for filter in ["a/+", "a/b", "c"] {
        rig.route(1, RouteChange::Shared { group: "g".into(), filter: filter.into(), members: 1 });
    }
    for topic in ["a/b", "a/b", "a/x", "c", "a/b", "none", "c"] {
        assert!(rig.reader.targets(topic, &mut targets));
        let filters = |it: &Targets| Vec::from_iter(it.groups.iter().map(|it| it.filter.clone()));
        assert_eq!(filters(&targets), filters(&rig.targets(topic)), "{topic}");
    }
}

#[test]
fn link_whose_routes_are_all_of_retained_sync_wants_only_retained_messages() {
    let mut rig = Rig::new();
    rig.link(create("eu"));
    rig.learn("eu", "other");
    let mut after = |is_added: bool, filter: &str, id: &str| {
        let (filter, id) = (filter.into(), id.into());
        let ops = vec![if is_added {
            RemoteOp::Add { filter, id }
        } else {
            RemoteOp::Delete { filter, id }
        }];
        rig.apply(Command::Remote(RemoteCommand::RouteOps {
            peer: "eu".into(),
            actor: "a".into(),
            incarnation: 1,
            ops,
        }));
        let mut targets = rig.targets("t/1");
        let live = targets.links.len();
        targets.widen_for_retained();
        [live, targets.links.len()]
    };
    assert_eq!(after(true, "t/#", "$r/t/#"), [0, 1]);
    for (filter, id) in [("t/#", "t/#"), ("t/#", "$p/s/t/#"), ("t/1", "t/1")] {
        assert_eq!([after(true, filter, id), after(false, filter, id)], [[1, 1], [0, 1]], "{id}");
    }
    assert_eq!(after(false, "t/#", "$r/t/#"), [0, 0]);
}
