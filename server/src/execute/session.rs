//! Commands without keys, inside transactions and scripts and for other nodes.

use carousel_admin::control_request::{ControlRequest, SaveRequest};
use carousel_admin::{credentials_of_hello, run_connection_command, wait_aof_reply};
use carousel_commands::Now;
use carousel_node::clients::ClientRegistry;
use carousel_node::clients::session::{Login, Session};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;
use carousel_settings::SettingsChange;
use carousel_settings::scope::{COMPRESS_VALUES, LOCAL_READS, REQUIREPASS, Reach, SERVER_SCOPE};
use carousel_shard::command::OwnedCommand;

use crate::worker::ShardHandle;

/// The shards of a transaction wait until it ends, and opening sockets and logs takes too long for that.
const NOT_IN_EXEC: &str =
    "ERR CONFIG SET of appendonly, port, peer-port and bind is not possible within a transaction";

/// A session that is in no client list, for the commands of scripts and of other nodes that need no key.
pub(crate) fn detached_session(handle: &ShardHandle) -> Session {
    let nowhere = std::net::SocketAddr::from(([0, 0, 0, 0], 0));
    let client =
        std::sync::Arc::new(ClientRegistry::default()).register(nowhere, nowhere, handle.id, handle.now());
    let mut session = Session::new(client, &handle.node.settings());
    session.id = 0;
    session.authenticated = true;
    session
}

/// Executes a command of a transaction that needs no shard. Nothing waits.
pub(crate) fn execute_in_session(
    command: &OwnedCommand,
    session: &mut Session,
    handle: &ShardHandle,
    out: &mut Vec<u8>,
    now: Now,
) {
    let mut reply = ReplyWriter::new(out, session.version);
    match command.spec.id {
        // EXEC is about to do that.
        CommandId::Unwatch => reply.ok(),
        CommandId::Monitor => reply.error("ERR MONITOR isn't allowed for DENY BLOCKING client"),
        CommandId::BgSave | CommandId::BgRewriteAof => save_later(command, handle, &mut reply),
        _ => {
            run_connection_command(command.spec, command.argv(), session, &handle.node, &mut reply, now);
            if let Some(duration) = session.standstill.take() {
                handle.stand_still(duration);
            }
            if let Some(change) = session.settings_change.take() {
                configure_later(change, handle, &mut reply);
            }
            if session.wait_aof.take().is_some() {
                // As in Redis: within a transaction nothing is waited for.
                wait_aof_reply(handle.are_acknowledged_writes_synced(), &mut reply);
            }
        }
    }
}

/// The login that a queued `AUTH` or `HELLO` will give its client, if it will succeed. This changes and logs nothing.
pub(crate) fn login_after(command: &OwnedCommand, handle: &ShardHandle) -> Option<Login> {
    let argv = command.argv();
    let (user, password) = match (command.spec.id, argv.len()) {
        (CommandId::Auth, 2) => (carousel_acl::DEFAULT_USER.as_bytes(), argv.get(1)),
        (CommandId::Auth, 3) => (argv.get(1), argv.get(2)),
        (CommandId::Hello, _) => credentials_of_hello(argv)?,
        _ => return None,
    };
    handle.node.authenticate(&handle.node.acl.table.load(), user, password)?;
    // `AUTH` with only a password fails if `default` needs none.
    let mut trial = detached_session(handle);
    let mut reply = Vec::new();
    execute_in_session(command, &mut trial, handle, &mut reply, handle.now());
    (!reply.starts_with(b"-")).then_some(trial.login)
}

/// Schedules a checkpoint that a transaction asks for. It starts after the transaction, and no client waits for it.
fn save_later(command: &OwnedCommand, handle: &ShardHandle, reply: &mut ReplyWriter<'_>) {
    match ControlRequest::parse(command.spec, command.argv()) {
        Ok(ControlRequest::Save(SaveRequest::BgRewriteAof)) => {
            handle.tell_control(ControlRequest::Save(SaveRequest::BgRewriteAof));
            reply.simple("Background append only file rewriting scheduled");
        }
        Ok(_) => {
            handle.tell_control(ControlRequest::Save(SaveRequest::BgSaveLater));
            reply.simple("Background saving scheduled");
        }
        Err(text) => reply.error(&text),
    }
}

/// `CONFIG SET` within a transaction, of a setting whose change takes time. Those that Redis has too are accepted there, and are changed
/// after the transaction. A member refuses a password, because its client must learn whether the cluster has taken it.
fn configure_later(change: SettingsChange, handle: &ShardHandle, reply: &mut ReplyWriter<'_>) {
    let password = Some(REQUIREPASS).filter(|_| handle.node.is_member());
    let mut refused = [COMPRESS_VALUES, LOCAL_READS, SERVER_SCOPE].into_iter().chain(password);
    if let Some(name) = refused.find(|name| change.value_of(name).is_some()) {
        reply.error(&format!("ERR CONFIG SET of {name} is not possible within a transaction"));
    } else if change.first_with(Reach::Uniform).is_some() {
        handle.tell_control(ControlRequest::Configure(change));
        reply.ok();
    } else {
        reply.error(NOT_IN_EXEC);
    }
}
