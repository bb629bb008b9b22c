//! The rules by example, and a seeded model of operators who change a setting by command and by file.

use carousel_cluster::config::{ConfigCommand, PEER_VERSION, apply};
use carousel_protocol::NodeId;

use super::*;
use crate::PasswordDigest;

fn cluster() -> ClusterState {
    ClusterState {
        cluster_id: Some(NodeId([9; 20])),
        raised_peer_version: Some(PEER_VERSION),
        ..ClusterState::default()
    }
}

fn command(state: &mut ClusterState, name: &str, value: &str) {
    apply(state, &ConfigCommand::ChangeSettings([(name.into(), Some(value.into()))].into()));
}

fn settings(file: &[(&'static str, &str)]) -> Settings {
    let mut settings = Settings::default();
    file.iter().for_each(|(name, value)| drop(settings.set_live(name, value).unwrap()));
    settings
}

fn start(before: Option<&Lasting>, file: &[(&'static str, &str)]) -> Lasting {
    let named = file.iter().map(|(name, _)| (*name, true)).collect();
    Lasting::start(before.map(|before| before.record.clone()), Lines::new(&settings(file), &named))
}

/// What the control thread does when it reaches a majority.
fn connect(node: &mut Lasting, state: &mut ClusterState) {
    apply(state, &ConfigCommand::TakeLines(NodeId([1; 20]), node.edits()));
    node.follow(state, true);
    node.record_lines(state);
}

fn restart(before: Option<&Lasting>, file: &[(&'static str, &str)], state: &mut ClusterState) -> Lasting {
    let mut node = start(before, file);
    connect(&mut node, state);
    node
}

#[test]
fn an_edit_waits_for_a_majority() {
    let mut state = cluster();
    let node = restart(None, &[("timeout", "5")], &mut state);
    let mut node = start(Some(&node), &[("timeout", "6")]);
    assert_eq!(node.value("timeout"), "5");
    connect(&mut node, &mut state);
    assert_eq!(node.value("timeout"), "6");
}

#[test]
fn a_removed_line_gives_the_default_unless_it_protects_the_data() {
    let mut state = cluster();
    let file = [("timeout", "5"), ("requirepass", "secret"), ("appendonly", "no"), ("save", "1 1")];
    let node = restart(None, &file, &mut state);
    let node = restart(Some(&node), &[("appendonly", "no")], &mut state);
    assert_eq!([node.value("timeout"), node.value("save")], ["0", "1 1"]);
    assert_eq!(node.value(REQUIREPASS), PasswordDigest::encode(Some(&PasswordDigest::of(b"secret"))));
    assert!(node.overrides_line(REQUIREPASS));
    let node = restart(Some(&node), &[("requirepass", "")], &mut state);
    assert_eq!(node.value(REQUIREPASS), "");
}

#[test]
fn an_edited_maxmemory_concerns_only_its_node_until_the_next_command() {
    let mut state = cluster();
    let node = restart(None, &[("maxmemory", "1")], &mut state);
    command(&mut state, MAXMEMORY, "2");
    let mut node = start(Some(&node), &[("maxmemory", "3")]);
    assert_eq!(node.value(MAXMEMORY), "3");
    connect(&mut node, &mut state);
    assert_eq!([&node.value(MAXMEMORY), &state.settings[MAXMEMORY].value], ["3", "2"]);
    command(&mut state, MAXMEMORY, "4");
    assert_eq!(restart(Some(&node), &[("maxmemory", "3")], &mut state).value(MAXMEMORY), "4");
}

#[test]
fn a_lone_node_keeps_a_command_until_its_line_is_edited() {
    let mut node = start(None, &[("timeout", "5")]);
    node.change_alone("timeout", Some("6".into()));
    for (line, expected) in [("5", "6"), ("7", "7")] {
        node = start(Some(&node), &[("timeout", line)]);
        node.take_edits_alone();
        assert_eq!(node.value("timeout"), expected);
    }
}

#[test]
fn a_rewrite_keeps_a_value_of_one_node_and_is_no_edit_even_if_it_is_interrupted() {
    let mut state = cluster();
    command(&mut state, "timeout", "5");
    let mut node = restart(None, &[], &mut state);
    node.begin_rewrite(&settings(&[("timeout", "6")]));
    let node = restart(Some(&node), &[("timeout", "6")], &mut state);
    assert_eq!([&node.value("timeout"), &state.settings["timeout"].value], ["6", "5"]);
}

#[test]
fn the_password_of_0_6_0_stays_with_the_user_under_its_cluster_scope() {
    let mut state = ClusterState { raised_peer_version: Some(10), ..cluster() };
    command(&mut state, "server-scope", "cluster");
    for _ in 0..2 {
        let mut node = start(None, &[("requirepass", "old")]);
        node.follow(&state, true);
        assert_eq!(node.value(REQUIREPASS), "");
        apply(&mut state, &ConfigCommand::RaisePeerVersion(PEER_VERSION));
    }
}

/// A member in the model.
struct Member {
    /// The line `timeout`.
    line: u32,
    /// What its disk has. `None` for a new directory.
    saved: Option<Lasting>,
    running: Option<Lasting>,
    /// How many of the model's counted edits its file has behind it.
    rollouts_seen: usize,
}

/// A cluster, and what its operators expect.
struct Model {
    random: fastrand::Rng,
    state: ClusterState,
    members: Vec<Member>,
    /// The values of the edits that have counted, in order.
    rollouts: Vec<u32>,
    last: u32,
}

impl Model {
    fn value(&mut self) -> u32 {
        self.random.u32(1..8)
    }

    fn start(&mut self, index: usize) {
        let member = &mut self.members[index];
        let line = member.line.to_string();
        // A start that reaches no majority, or dies before it has recorded what the cluster took.
        let mut failed = start(member.saved.as_ref(), &[("timeout", &line)]);
        if self.random.bool() {
            connect(&mut failed, &mut self.state);
        }
        let node = restart(member.saved.as_ref(), &[("timeout", &line)], &mut self.state);
        member.saved = Some(Lasting { record: node.record.clone(), ..Lasting::default() });
        member.running = Some(node);
        let position = self.rollouts.iter().rposition(|value| *value == member.line);
        member.rollouts_seen = member.rollouts_seen.max(position.map_or(0, |at| at + 1));
    }

    fn step(&mut self) {
        let index = self.random.usize(..self.members.len());
        let value = self.value();
        let member = &mut self.members[index];
        match self.random.u8(..7) {
            0 => {
                command(&mut self.state, "timeout", &value.to_string());
                self.last = value;
            }
            1 | 2 if self.rollouts.len() < 16 => {
                let is_rolled_out = self.rollouts[member.rollouts_seen..].contains(&value);
                if value != member.line && !is_rolled_out {
                    self.rollouts.push(value);
                    self.last = value;
                }
                member.line = value;
                self.start(index);
            }
            3 => member.running = None,
            4 => {
                let new = Member { line: value, saved: None, running: None, rollouts_seen: 0 };
                // It has lost its directory, or joins.
                if self.random.bool() {
                    *member = new
                } else {
                    self.members.insert(index, new)
                }
                self.start(index);
            }
            _ => self.start(index),
        }
        for node in self.members.iter_mut().filter_map(|member| member.running.as_mut()) {
            node.follow(&self.state, true);
            assert_eq!(node.value("timeout"), self.last.to_string());
        }
    }
}

#[test]
fn all_nodes_have_the_last_value_whatever_the_order_of_commands_edits_restarts_and_joins() {
    for seed in 0..100 {
        let members =
            Vec::from([(); 3].map(|()| Member { line: 1, saved: None, running: None, rollouts_seen: 0 }));
        let mut model = Model {
            random: fastrand::Rng::with_seed(seed),
            state: cluster(),
            members,
            rollouts: Vec::new(),
            last: 1,
        };
        // The founders' lines.
        command(&mut model.state, "timeout", "1");
        (0..3).for_each(|index| model.start(index));
        (0..60).for_each(|_| model.step());
    }
}
