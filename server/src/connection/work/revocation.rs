//! Ends a blocking command when its user loses the permission for it.

use std::future::poll_fn;
use std::pin::pin;

use carousel_acl::Context;
use carousel_node::clients::Unblock;
use carousel_shard::command::OwnedCommand;

use crate::connection::blocking::Waited;
use crate::connection::serve::Connection;
use crate::dispatch::plan::is_permitted;
use crate::dispatch::reply_of;

impl Connection {
    /// Awaits `waiting`, the wait of `command`. A change of the users wakes the client, which then checks the command again.
    pub(in crate::connection) async fn wait_while_permitted(
        &self,
        command: &OwnedCommand,
        waiting: impl Future<Output = Waited>,
    ) -> Waited {
        let (node, client, mut waiting) = (&self.handle.node, &self.session.client, pin!(waiting));
        let (mut checked, mut error) = (self.session.login.version, None);
        let waited = poll_fn(|context| {
            let poll = waiting.as_mut().poll(context);
            let version = node.acl.table.version();
            if poll.is_pending() && version != checked && error.is_none() {
                let request = (command.spec, command.argv());
                match node.acl.table.load().numbered(client.user_serial()) {
                    Some(account) if !is_permitted(Some(account), request.0, request.1) => {
                        // This fails if the client has just been served, or is not blocked yet.
                        if client.unblock(Unblock::Error) {
                            error = Some(node.deny(
                                account,
                                request,
                                Context::TopLevel,
                                client.id,
                                self.handle.now(),
                            ));
                        }
                    }
                    _ => checked = version,
                }
            }
            poll
        })
        .await;
        match (waited, error) {
            (Waited::Reply(_), Some(text)) => {
                Waited::Reply(reply_of(self.session.version, |out| out.error(&text)))
            }
            (waited, _) => waited,
        }
    }
}
