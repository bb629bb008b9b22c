//! The shards of a lone node, each on its thread.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use carousel_protocol::{NodeId, ShardId, key_slot};
use carousel_runtime::epoll::Epoll;
use carousel_runtime::mailbox::{Sender, mailbox};
use carousel_runtime::{RunOptions, Runtime as _};
use carousel_settings::{CrossSlot, Settings};
use carousel_shard::testing::{one_of_shards, run};
use carousel_wal::{Progress, SyncError};
use futures::channel::oneshot;
use futures::executor::block_on;

use super::*;
use crate::boot::shard_thread::run_shard;

const COUNT: u16 = 2;

struct Shards {
    mailboxes: Vec<Sender<Message>>,
    threads: Vec<JoinHandle<()>>,
    node: Arc<NodeView>,
}

impl Shards {
    fn start() -> Self {
        let me = NodeId([7; 20]);
        let cores = Cores::new((0..COUNT).map(|id| one_of_shards(me, ShardId(id), COUNT)));
        let (mailboxes, inboxes): (Vec<_>, Vec<_>) = (0..COUNT).map(|_| mailbox()).unzip();
        let node = Arc::new(carousel_node::testing::node());
        let start = |(id, mailbox)| {
            let (cores, mailboxes, node) = (cores.clone(), mailboxes.clone(), node.clone());
            let (control, _) = tokio::sync::mpsc::unbounded_channel();
            let context =
                ShardContext { id: ShardId(id), cores, log: None, mailbox, mailboxes, control, node };
            std::thread::spawn(|| Epoll::run(&RunOptions::default(), run_shard(context)).unwrap())
        };
        let threads = (0..COUNT).zip(inboxes).map(start).collect();
        Self { mailboxes, threads, node }
    }

    fn on<T: Send + 'static>(
        &self,
        shard: usize,
        work: impl FnOnce(&Rc<ShardHandle>) -> T + Send + 'static,
    ) -> T {
        let (done, result) = oneshot::channel();
        let work = move |handle: &Rc<ShardHandle>| _ = done.send(work(handle));
        self.mailboxes[shard].send(Message::Work(Box::new(work)));
        block_on(result).expect("the shard runs")
    }

    fn stop(self) {
        for mailbox in &self.mailboxes {
            let (done, stopped) = oneshot::channel();
            mailbox.send(Message::Control(ToShard::Stop(done)));
            block_on(stopped).expect("it stops");
        }
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}

#[test]
fn where_one_log_has_failed_no_shard_acknowledges_anything() {
    let shards = Shards::start();
    // `FLUSHALL` writes to every log, even if commands may not cross slots.
    let strict = Settings { cross_slot: CrossSlot::Strict, ..Settings::default() };
    shards.node.settings.publish(strict);
    let error = SyncError { path: "log".into(), error: Arc::new(io::Error::other("broken")) };
    shards.mailboxes[1].send(Message::Control(ToShard::Synced(Err(error))));
    let began = Instant::now();
    while !shards.on(0, |handle| handle.enter_own().core.turn.has_lost_log()) {
        assert!(began.elapsed() < Duration::from_secs(20), "it never hears of it");
    }
    shards.stop();
}

#[test]
fn while_the_disk_is_at_one_log_for_too_long_all_shards_wait() {
    let shards = Shards::start();
    // Wait until the shard has started, because it then clears its published log.
    shards.on(1, |_| ());
    shards.node.set_log(ShardId(1), Some((1, Arc::new(Progress::late()))));
    let ticks = || shards.node.shards[0].ticks.get();
    let await_look = || {
        let looked = ticks() + 3;
        while ticks() < looked {
            std::thread::yield_now();
        }
    };
    await_look();
    shards.node.shards[1].log_written.set(100);
    let mut released = shards.on(0, |handle| {
        let mut keys = (0..).map(|n: u32| n.to_string());
        let key = keys.find(|key| handle.owner(key_slot(key.as_bytes())) == handle.id).unwrap();
        let mut shard = handle.enter_own();
        run(&mut shard.core, &format!("SET {key} value"));
        let wait = shard.core.turn.hold_of_turn();
        drop(shard);
        let waiter = handle.clone();
        let (done, released) = oneshot::channel();
        current::spawn(async move { drop(done.send(waiter.released(&[(waiter.id, wait)]).await)) });
        released
    });
    await_look();
    assert_eq!(released.try_recv(), Ok(None), "it waits");
    // The next sync may be just as slow. The reply waits only for what was written before it.
    shards.node.shards[1].log_written.set(200);
    shards.node.shards[1].log_synced.set(100);
    assert_eq!(block_on(released), Ok(Ok(())));
    shards.stop();
}
