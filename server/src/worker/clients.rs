//! Registers clients, disconnects idle ones and slow readers, and implements `DEBUG SLEEP`.

use std::time::Duration;

use carousel_node::ToShard;
use carousel_node::clients::ClientAddr;
use carousel_node::clients::places::ClientPlace;
use carousel_node::clients::pubsub::{Forward, Message};
use carousel_node::clients::session::Session;
use carousel_protocol::ShardId;
use carousel_tls::Socket;

use super::{Placement, ShardGuard, ShardHandle, WrittenSlots};
use carousel_commands::Now;

/// A connection between two requests, on its way to the thread that will serve it.
pub struct Arrival {
    pub(crate) stream: Socket,
    pub(crate) session: Session,
    pub(crate) place: ClientPlace,
    /// What has been read and not executed.
    pub(crate) input: Vec<u8>,
    pub(crate) written: WrittenSlots,
    pub(crate) placement: Placement,
}

impl ShardHandle {
    /// Registers a client that has just connected.
    pub(super) fn welcome(
        &self,
        stream: Socket,
        addr: ClientAddr,
        laddr: ClientAddr,
        place: ClientPlace,
    ) -> Arrival {
        let node = &self.node;
        let settings = self.node.settings();
        let mut session = Session::new(node.clients().register(addr, laddr, self.id, self.now()), &settings);
        session.is_tls = stream.is_encrypted();
        if place.is_on_shard_port {
            session.set_shard_port(self.id);
        }
        node.log_out(&mut session);
        node.log_in_by_certificate(
            &mut session,
            &stream.certified_names(settings.tls.auth_clients_user),
            self.now(),
        );
        self.metrics.connections_accepted.add(1);
        Arrival {
            stream,
            session,
            place,
            input: Vec::new(),
            written: WrittenSlots::default(),
            placement: Placement::default(),
        }
    }

    /// Passes a connection to another thread.
    pub(crate) fn pass_on(&self, thread: ShardId, arrival: Arrival) {
        self.metrics.clients_moved.add(1);
        self.mailboxes[thread.index()].send(super::Message::Client(Box::new(arrival)));
    }

    /// Blocks all shards of the node for this long, for `DEBUG SLEEP`.
    pub(crate) fn stand_still(&self, duration: Duration) {
        for (i, mailbox) in self.mailboxes.iter().enumerate() {
            if i != self.id.index() {
                mailbox.send(super::Message::Control(ToShard::StandStill(duration)));
            }
        }
        std::thread::sleep(duration);
    }

    /// Disconnects clients that have exceeded the soft `client-output-buffer-limit` for too long.
    pub(super) fn close_slow_readers(&self, now: Now) {
        let limits = self.node.settings().client_output_buffer_limit;
        let clients = match limits.normal.has_soft() {
            true => self.node.clients().of_shard(self.id),
            false if limits.pubsub.has_soft() => self.node.pubsub.clients_of(self.id),
            false => return,
        };
        for client in clients {
            let limit = if client.is_subscriber() { limits.pubsub } else { limits.normal };
            let soft_bytes = limit.soft_bytes as usize;
            let soft_ms = u64::from(limit.soft_s) * 1000;
            if limit.has_soft() && client.output_above_ms(soft_bytes, now) > soft_ms {
                self.metrics.clients_cut_for_output.add(1);
                tracing::warn!(
                    client = %client.addr,
                    bytes = client.output_bytes(),
                    "a client has not read its replies for longer than client-output-buffer-limit allows: it is disconnected"
                );
                client.kill();
            }
        }
    }

    /// Disconnects clients that have been idle for longer than the `timeout` setting.
    pub(super) fn close_idle_clients(&self, now: Now) {
        let timeout_ms = u64::from(self.node.settings().timeout_s) * 1000;
        if timeout_ms == 0 {
            return;
        }
        for client in self.node.clients().of_shard(self.id) {
            if client.may_be_idle() {
                continue;
            }
            client.note_progress(now);
            if client.idle_ms(now) > timeout_ms {
                client.kill();
            }
        }
    }
}

impl ShardGuard<'_> {
    /// Publishes the keyspace events whose writes have been committed. The mutex keeps them in order.
    #[inline]
    pub(super) fn publish_key_events(&mut self) {
        if !self.core.events.is_idle() {
            self.publish_committed_events();
        }
    }

    fn publish_committed_events(&mut self) {
        let Self { id, handle, .. } = *self;
        let core = &mut self.core;
        if core.events.has_pending_events() && core.may_await_other_logs() {
            handle.states.shared().logged.subscribe(id, &handle.mailboxes[id.index()]);
        }
        let events = core.take_committed_events();
        let dropped = core.events.take_dropped_events();
        if dropped > 0 {
            handle.node.pubsub.note_dropped_events(dropped);
        }
        for event in events {
            event.messages(core.effects.event_classes(), |channel, payload| {
                handle.node.publish(Message { is_sharded: false, channel, payload }, Forward::EventOf(id));
            });
        }
    }
}
