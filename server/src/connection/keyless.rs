//! Commands that need no shard: those on the session, and those that the control thread answers.

use carousel_admin::control_request::ControlRequest;
use carousel_admin::run_connection_command;
use carousel_cluster::config::{ClusterState, host_port};
use carousel_commands::Now;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;

use super::flow::{Begun, Flow, Task, later, refused};
use super::pipeline::Pipeline;
use super::requester::Requester;
use super::transaction::Multi;
use super::waits::Waits;
use crate::execute::reply_of;
use crate::plan::Incoming;
use crate::worker::Stopped;

/// A command that needs only the connection and what the node publishes. `RESET` also ends its transaction and its waits.
pub(super) fn in_session(
    requester: &mut Requester,
    pipeline: &mut Pipeline,
    multi: &mut Multi,
    waits: &mut Waits,
    now: Now,
    request: &Incoming<'_>,
) -> Flow {
    let had_subscribed = requester.session.subscriber.is_some();
    execute(requester, pipeline, now, request);
    if request.spec.id == CommandId::Reset {
        multi.discard(requester);
        waits.clear();
        if had_subscribed {
            pipeline.hold_until_shared(requester);
        }
    }
    match requester.session.settings_change.take() {
        Some(change) => later(Task::Control(ControlRequest::Configure(change))),
        None => Ok(Begun::Reconfigured),
    }
}

/// Executes a command on the session, and appends its reply.
pub(super) fn execute(requester: &mut Requester, pipeline: &mut Pipeline, now: Now, request: &Incoming<'_>) {
    let Requester { handle, session, .. } = requester;
    let out = pipeline.out();
    let start = out.len();
    let mut reply = ReplyWriter::new(out, session.version);
    run_connection_command(request.spec, request.argv, session, &handle.node, &mut reply, now);
    session.push_before_reply(request.spec, out, start);
    requester.end_session_command();
}

pub(super) fn start_control(request: &Incoming<'_>) -> Flow {
    ControlRequest::parse(request.spec, request.argv)
        .map_or_else(refused, |request| later(Task::Control(request)))
}

/// The control thread's answer. A stopping node closes the connection without a reply, as Redis does for `SHUTDOWN`.
pub(super) async fn ask_control(
    requester: &mut Requester,
    pipeline: &Pipeline,
    mut request: ControlRequest,
) -> Result<Vec<u8>, Stopped> {
    let Requester { handle, session, .. } = requester;
    let begun_ns = handle.now().mono_ns;
    if let ControlRequest::Locks(listing) = &mut request {
        listing.user = session.login.user;
    }
    let is_encoded = request.encode_answer_in(session.version);
    let is_status = request.answers_status();
    let is_count = request.answers_count();
    let answer = handle.ask_control(request).await.ok_or(Stopped)?;
    // The client may have deleted its own user.
    handle.node.refresh_login(session);
    // An operator's command, such as `SAVE` or a failover, is slow without anything being wrong.
    pipeline.outbox().exclude_from_latency(begun_ns);
    Ok(reply_of(session.version, |out| match answer {
        Ok(encoded) if is_encoded => out.out.extend_from_slice(encoded.as_bytes()),
        Ok(count) if is_count => out.integer(count.parse().expect("the answer is a number")),
        Ok(status) if is_status => out.simple(&status),
        Ok(json) if session.is_tls => out.bulk(with_tls_addresses(&handle.node.map().state, json).as_bytes()),
        Ok(json) => out.bulk(json.as_bytes()),
        Err(text) => out.error(&text),
    }))
}

/// Translates the members' addresses in the JSON reply to a `CAROUSEL` command.
fn with_tls_addresses(state: &ClusterState, mut json: String) -> String {
    for (id, member) in &state.members {
        let host = &member.spec.host;
        let port = member.spec.port;
        let tls_port = state.port_for_tls(*id);
        if tls_port != port {
            let [plain, tls] = [port, tls_port].map(|port| format!("\"{}\"", host_port(host, port)));
            json = json.replace(&plain, &tls);
        }
    }
    json
}
