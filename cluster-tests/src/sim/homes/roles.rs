//! Runs the [`Steward`] of a primary and the [`Watcher`] of every other node, as `node/src/homes` does.

use rand::Rng;
use spanmq_replica::{
    Answer, Change, Condition, CopyStatus, Departure, Facts, Member, OwnCopy, Primary, Step,
    Steward, Takeover,
};
use spanmq_state::{Home, NodeId};

use super::publishers::Inbox;
use super::{Bug, Disk, Poll, Serving, World};

impl World {
    fn members(&self, at: usize) -> Vec<Member> {
        let member = |to| Member {
            node: to as u64,
            zone: None,
            is_up: self.reaches(at, to),
            is_voter: true,
            is_on_probation: false,
        };
        (0..self.nodes.len()).map(member).collect()
    }

    fn facts<'a>(&self, at: usize, members: &'a [Member]) -> Facts<'a> {
        Facts {
            me: at as u64,
            members,
            copies: self.copies,
            has_sessions: true,
            has_lease: !self.is_cut_off(at),
        }
    }

    fn is_willing(&self, at: usize) -> bool {
        let is_full = self.is_full(at) && self.bug != Some(Bug::FullDiskIgnored);
        !is_full && self.nodes[at].drained_until <= self.step
    }

    fn own(&self, at: usize) -> OwnCopy {
        let node = &self.nodes[at];
        let is_fed = |number| {
            self.streams
                .iter()
                .any(|it| it.number == number && it.is_open && self.reaches(at, it.from))
        };
        let is_active =
            node.serving.as_ref().map_or(node.follows.is_some_and(is_fed), |it| it.is_active);
        let status = CopyStatus {
            copy: node.copy,
            position: node.disk.history.position(node.disk.range().end),
            active_in: if is_active { node.disk.history.epoch() } else { 0 },
        };
        OwnCopy {
            status,
            is_willing: self.is_willing(at),
            is_partial: false,
            is_left_behind: node.knows_left_behind,
        }
    }

    fn propose(&mut self, at: usize, home: Home, adopts: bool) {
        if !self.is_cut_off(at) {
            self.proposals.push((home, adopts));
        }
    }

    pub(super) fn read_register(&mut self, at: usize) {
        if self.is_cut_off(at) {
            return;
        }
        if std::mem::replace(&mut self.nodes[at].known, self.register.clone()).epoch
            != self.register.epoch
        {
            self.stop_serving(at);
        }
        let node = &mut self.nodes[at];
        node.knows_left_behind = self.left_behind.contains(&at);
        let end = node.disk.range().end;
        if node.serving.is_none()
            && node.known.server == node.copy.node
            && node.known.in_sync.contains(&node.copy)
            && let Some(history) = node.disk.history.begin(node.known.epoch, end)
        {
            let (server, steward) =
                (Primary::new(self.now, node.known.clone(), end), Steward::default());
            node.serving = Some(Serving {
                server,
                steward,
                is_active: true,
                inbox: Inbox::default(),
                purging: None,
            });
            (node.disk.history, node.follows, node.poll) = (history, None, None);
        }
    }

    pub(super) fn plan(&mut self, at: usize) {
        let (members, home) = (self.members(at), self.nodes[at].known.clone());
        let facts = self.facts(at, &members);
        let others = (0..self.nodes.len()).filter(|to| *to != at);
        let condition = Condition {
            departure: if self.step < self.nodes[at].drained_until {
                Departure::Drained
            } else {
                Departure::Staying
            },
            cannot_write: self.is_full(at) && self.bug != Some(Bug::FullDiskIgnored),
            failing: others
                .filter(|to| !self.reaches(at, *to) || self.is_full(*to))
                .map(|to| to as u64)
                .collect(),
            ..Condition::default()
        };
        let willing: Vec<_> = (0..self.nodes.len()).map(|to| self.is_willing(to)).collect();
        let Some(serving) = &mut self.nodes[at].serving else { return };
        let plan = serving.steward.tick(self.now, &home, &mut serving.server, &condition, &facts);
        serving.is_active = plan.is_active;
        let successor = plan.successors.into_iter().find(|node| willing[*node as usize]);
        let is_careless = self.bug == Some(Bug::MovedToAStaleCopy);
        let ready = successor.filter(|it| {
            serving.steward.moving_to() == Some(*it)
                && (is_careless || serving.server.is_in_sync(*it))
        });
        serving.steward.chose(successor);
        self.feed(at, &plan.feed);
        if let Some(Change::Put(next)) = plan.change {
            self.propose(at, next, false);
        }
        if let Some(to) = ready {
            self.stop_serving(at);
            let mut home = home;
            home.in_sync
                .extend((is_careless && !home.is_on(to)).then_some(self.nodes[to as usize].copy));
            Steward::moved(&home, to, &facts)
                .into_iter()
                .for_each(|next| self.propose(at, next, false));
        }
    }

    pub(super) fn watch(&mut self, at: usize) {
        if self.nodes[at].serving.is_some() {
            return;
        }
        let (members, own) = (self.members(at), self.own(at));
        let facts = self.facts(at, &members);
        let Some(mut poll) = self.nodes[at].poll.take() else {
            return self.next_step(at, &own, &facts);
        };
        if let Some(other) = poll.to_ask.pop() {
            poll.answers.push((other, self.ask(at, other, &poll.home)));
            self.nodes[at].poll = Some(poll);
            return;
        }
        match self.nodes[at].watcher.answered(self.now, &poll.home, &own, &poll.answers, &facts) {
            Some(Takeover::FailOver(next) | Takeover::Salvage(next)) => {
                self.propose(at, next, false)
            }
            Some(Takeover::Adopt(next)) => self.propose(at, next, true),
            None => {}
        }
    }

    fn next_step(&mut self, at: usize, own: &OwnCopy, facts: &Facts<'_>) {
        let (run, node) = (self.number(), &mut self.nodes[at]);
        match node.watcher.tick(self.now, &node.known, own, facts) {
            Step::Rest | Step::Watch => {}
            Step::Ask { nodes, .. } => {
                node.poll =
                    Some(Poll { home: node.known.clone(), to_ask: nodes, answers: Vec::new() });
            }
            step @ (Step::Delete | Step::SetAside) => {
                let disk: Disk = std::mem::take(&mut node.disk);
                (node.copy.run, node.follows) = (run, None);
                if step == Step::SetAside {
                    self.set_aside.extend(disk.messages.iter().map(|record| record.message));
                    node.knows_left_behind = false;
                    self.left_behind.remove(&at);
                }
            }
        }
    }

    fn ask(&mut self, at: usize, other: NodeId, home: &Home) -> Answer {
        let other = other as usize;
        if self.reaches(at, other) && (self.is_healed() || self.random.random()) {
            let OwnCopy { status, is_willing, .. } = self.own(other);
            return Answer::Status {
                status,
                is_willing,
                reaches_primary: self.reaches(other, home.server as usize),
            };
        }
        // A failover is safe only if a node with a damaged journal hears from an intact copy, so for
        // that node the others never count as gone.
        if self.damaged == Some(at) { Answer::Slow } else { Answer::Gone }
    }
}
