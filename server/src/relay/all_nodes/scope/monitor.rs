//! `MONITOR` of all nodes. Each other node keeps its lines in a tap, and the client's node fetches them.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use carousel_admin::run_connection_command;
use carousel_node::clients::MonitorFeed;
use carousel_node::clients::session::Session;
use carousel_node::limits::MONITOR_BYTES_MAX;
use carousel_protocol::NodeId;
use carousel_runtime::current;
use carousel_shard::command::OwnedCommand;

use super::{ANSWER_TIMEOUT, Answer, Question, Router};
use crate::execute::reply_of;

/// The pause after a node has had no lines.
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// How often new and returning nodes are looked for.
const REVIEW_PAUSE: Duration = Duration::from_millis(200);
/// The lines of a later answer are lost. A node may be busy with a script for seconds.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

impl Router {
    pub(super) async fn monitor_cluster(
        self: &Rc<Self>,
        command: &OwnedCommand,
        session: &mut Session,
    ) -> Vec<u8> {
        let tap = session.monitor.is_none().then(|| self.unique_number());
        if let Some(tap) = tap {
            // Before the reply, so that no later command is missed.
            self.put_to_others(Question::Lines(tap), ANSWER_TIMEOUT).await;
        }
        let reply = reply_of(session.version, |out| {
            run_connection_command(
                command.spec,
                command.argv(),
                session,
                &self.handle.node,
                out,
                self.handle.now(),
            );
        });
        if let Some((tap, monitor)) = tap.zip(session.monitor.as_ref()) {
            current::spawn(self.clone().follow_taps(tap, monitor.feed()));
        }
        reply
    }

    /// Keeps one task for each other node, so that a hung node does not hold up the rest.
    async fn follow_taps(self: Rc<Self>, tap: u64, feed: MonitorFeed) {
        let mut tasks: BTreeMap<NodeId, Weak<MonitorFeed>> = BTreeMap::new();
        while feed.is_open() {
            tasks.retain(|_, feed| feed.strong_count() > 0);
            for node in self.routes().others.iter().filter_map(|target| target.node) {
                tasks.entry(node).or_insert_with(|| {
                    let feed = Rc::new(feed.clone());
                    current::spawn(self.clone().follow_tap(node, tap, feed.clone()));
                    Rc::downgrade(&feed)
                });
            }
            current::sleep(REVIEW_PAUSE).await;
        }
    }

    /// Ends with the monitor, or when the node does not answer.
    async fn follow_tap(self: Rc<Self>, node: NodeId, tap: u64, feed: Rc<MonitorFeed>) {
        while feed.is_open() {
            let Some(target) = self.routes().others.iter().find(|target| target.node == Some(node)).copied()
            else {
                return;
            };
            let Some(Answer::Lines(lines)) = self.put_to(target, Question::Lines(tap), FETCH_TIMEOUT).await
            else {
                return;
            };
            let bytes_max = self.handle.settings().output_bytes_max.min(MONITOR_BYTES_MAX);
            if lines.as_ref().is_some_and(|lines| lines.is_empty()) {
                current::sleep(POLL_PAUSE).await;
            } else if feed.send(lines.as_deref(), bytes_max) {
                return self.handle.metrics.clients_cut_for_output.add(1);
            }
        }
    }
}
