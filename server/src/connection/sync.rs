//! `WAITAOF`: waits until the client's writes are on disk.

use std::pin::pin;
use std::time::Duration;

use carousel_admin::wait_aof_reply;
use carousel_node::clients::session::WaitAof;
use carousel_protocol::resp::ReplyWriter;
use carousel_runtime::current;
use futures::future::{Either, join_all, select};

use super::serve::Connection;
use crate::dispatch::exec::syncs_always;

impl Connection {
    /// Waits and replies. The client's acknowledged writes are already in the logs, which only need a sync.
    pub(super) async fn wait_for_sync(&mut self, wait: WaitAof) {
        let settings = self.handle.node.settings();
        let is_synced = if wait.local {
            let synced = async { join_all(self.handle.sync_all()).await.iter().all(Result::is_ok) };
            if wait.timeout_ms == 0 {
                synced.await
            } else {
                match select(pin!(synced), pin!(current::sleep(Duration::from_millis(wait.timeout_ms)))).await
                {
                    Either::Left((synced, _)) => synced,
                    Either::Right(_) => false,
                }
            }
        } else {
            syncs_always(&settings)
        };
        let mark = self.batch.mark();
        wait_aof_reply(is_synced, &mut ReplyWriter::new(&mut self.batch.out, self.session.version));
        self.end_late_reply(mark);
    }
}
