//! A cluster whose nodes load their files, and whose operator uses REST.

mod edits;
mod former;
mod removal;

use serde_json::{Value, json};
use spanmq_link_protocol::config::{
    LinkConfig, ParseContext, Reveal, edit, merge, parse_file, parse_update,
};
use spanmq_state::command::{ClusterCommand, LinkCommand, LinkReply, LinkSpec, Member};
use spanmq_state::{Batch, Changes, Command, NodeId, Reply, SecretText, State};

use super::*;

const CONTEXT: ParseContext<'_> = ParseContext { local_cluster: "us" };

fn spec(link: &LinkConfig) -> LinkSpec {
    LinkSpec {
        name: link.name.as_str().into(),
        server: link.server.as_text().into(),
        clientid: link.clientid.as_str().into(),
        enable: link.enable,
        config: SecretText::new(link.to_json(Reveal::Stored).to_string()),
        counter: 0,
    }
}

/// A file with the link `eu`, changed by the merge patch `more`.
fn file(more: Value) -> Vec<FileLink> {
    let mut written =
        json!({ "name": "eu", "protocol": "mqtt", "server": "h:1", "topics": [], "send": ["a"] });
    merge(&mut written, &more);
    vec![FileLink { config: parse_file(&written, CONTEXT).unwrap(), written }]
}

fn sending(topic: &str) -> Vec<FileLink> {
    file(json!({ "send": [topic] }))
}

#[derive(Default)]
struct Cluster(State);

impl Cluster {
    /// Members 1 to `size`, which have all started with `links`.
    fn new(size: NodeId, links: &[FileLink]) -> Self {
        let mut cluster = Self::default();
        for node in 1..=size {
            cluster.join(node);
            cluster.load(node, links);
        }
        cluster
    }

    fn join(&mut self, id: NodeId) {
        self.apply(Command::Cluster(ClusterCommand::PutMember(Member {
            id,
            name: format!("n{id}").into(),
            disk_id: id.into(),
            incarnation: 1,
            cluster_addr: "a:1".into(),
            api_addr: "".into(),
            mqtt_addrs: vec![],
            version: "1".into(),
            features: spanmq_state::command::FEATURES,
        })));
    }

    fn remove(&mut self, id: NodeId) {
        self.apply(Command::Cluster(ClusterCommand::RemoveMember { id }));
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.0.apply(self.0.applied() + 1, &Batch::from(command), &mut Changes::default()).remove(0)
    }

    fn plan(&self, node: NodeId, links: &[FileLink]) -> Vec<Step> {
        File { node, context: CONTEXT, links, salt: self.0.applied(), spec }.plan(&self.0)
    }

    /// Starts or reloads `node`, and returns the last outcome. It plans again after each single step, as if
    /// the node had crashed there.
    fn load(&mut self, node: NodeId, links: &[FileLink]) -> Option<Outcome> {
        let mut last = None;
        for _ in 0..10 {
            let Some(step) = self.plan(node, links).into_iter().next() else { return last };
            let (command, outcome) = step.change.unwrap();
            let reply = self.apply(Command::LinkFile(command));
            assert!(matches!(reply, Reply::Link(LinkReply::Done { .. })), "{reply:?}");
            last = Some(outcome);
        }
        panic!("the plan does not converge");
    }

    fn config(&self) -> LinkConfig {
        stored_config(self.0.links().get("eu").unwrap(), CONTEXT).unwrap()
    }

    fn link(&self) -> Value {
        self.config().to_json(Reveal::Stored)
    }

    fn rest_edit(&mut self, change: Value) {
        let mut body = self.link();
        edit(&mut body, &change);
        let spec = spec(&parse_update(&body, &self.config(), CONTEXT).unwrap());
        self.apply(Command::Link(LinkCommand::Update { spec, expected: None }));
    }

    fn rest_pause(&mut self, paused: bool) {
        self.apply(Command::Link(LinkCommand::SetPaused { name: "eu".into(), paused }));
    }

    fn rest_delete(&mut self) {
        self.apply(Command::Link(LinkCommand::Delete { name: "eu".into(), expected: None }));
    }

    fn status(&self) -> &'static str {
        match self.0.links().get("eu").map(|link| (link.enable, link.paused)) {
            None => "absent",
            Some((true, false)) => "running",
            Some((true, true)) => "paused",
            Some((false, false)) => "disabled",
            Some((false, true)) => "disabled and paused",
        }
    }
}
