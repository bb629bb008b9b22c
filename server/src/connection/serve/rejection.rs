//! The errors of requests that are wrong.

use std::ops::ControlFlow;

use carousel_acl::Context;
use carousel_commands::subcommand::wrong_subcommand;
use carousel_protocol::command_table::EntryId;
use carousel_protocol::resp::Argv;
use carousel_shard::Refusal;
use carousel_shard::command::CommandRef;

use super::{Connection, Pause};
use crate::connection::flow::{Begun, Flow};
use crate::connection::requester::Requester;
use crate::execute::error_reply;
use crate::plan::{CROSS_SLOT, Incoming, Rejection};

const CROSS_SLOT_HINT: &str = "a client got CROSSSLOT. If its application was written for one Redis, run \
                               'cluster-admin mode standalone', or connect it to proxy-port";

const NO_SYNC: &str = "(Redis cannot replicate from Carousel. 'cluster-admin export' writes an RDB file, and 'cluster-admin import' \
                       copies from Redis)";

impl Connection {
    /// Answers an error without having executed anything.
    pub(super) fn put_error(&mut self, entry: Option<EntryId>, error: &[u8]) {
        self.multi.refuse();
        self.requester.observer.rejected(&self.requester.handle, entry, error);
        self.pipeline.out().extend_from_slice(error);
    }

    #[cold]
    pub(super) fn reject(&mut self, rejection: Rejection, request: &Incoming<'_>) -> Flow {
        let Incoming { spec, argv, .. } = *request;
        let text = match rejection {
            Rejection::Arity => {
                format!("ERR wrong number of arguments for '{}' command", spec.name.to_ascii_lowercase())
            }
            Rejection::Subcommand => {
                // An unknown subcommand counts only as an error.
                let entry = spec.subcommand(argv.get(1)).and(self.entry);
                self.put_error(entry, &wrong_subcommand(spec, argv).unwrap_or_default());
                return Ok(Begun::PassedOn);
            }
            Rejection::NoAuth => "NOAUTH Authentication required.".into(),
            Rejection::NoPermission => {
                let Requester { handle, session, observer, .. } = &self.requester;
                let limits = self.multi.limits(session).expect("only a limited user is denied");
                let context = if self.multi.is_open() { Context::Multi } else { Context::TopLevel };
                let command = CommandRef { spec, argv, database: limits.database };
                observer.denied(handle, limits.account, command, context)
            }
            Rejection::CrossSlot => {
                // Clients compare the text of this error with Redis', so only the log can name the cure.
                static HINT: std::sync::Once = std::sync::Once::new();
                HINT.call_once(|| tracing::info!("{CROSS_SLOT_HINT}"));
                CROSS_SLOT.into()
            }
        };
        Err(self.multi.abort_if_exec(&self.requester, spec, Refusal::Answer(text)))
    }

    #[cold]
    pub(super) fn unknown_command(&mut self, argv: Argv<'_>) -> ControlFlow<Pause> {
        // An HTTP request starts like this, and may be a cross-protocol attack from a browser. Disconnect, as Redis
        // does.
        if argv.get(0).eq_ignore_ascii_case(b"POST") || argv.get(0).eq_ignore_ascii_case(b"Host:") {
            return ControlFlow::Break(Pause::Close);
        }
        // As Redis: at most 128 bytes of the name and of all arguments together.
        let text =
            |bytes: &[u8], room: usize| String::from_utf8_lossy(&bytes[..bytes.len().min(room)]).into_owned();
        let name = text(argv.get(0), 128);
        let mut rest = String::new();
        for arg in argv.iter().skip(1) {
            if rest.len() >= 128 {
                break;
            }
            let room = 128 - rest.len();
            rest.push_str(&format!("'{}' ", text(arg, room)));
        }
        if ["SYNC", "PSYNC"].iter().any(|known| name.eq_ignore_ascii_case(known)) {
            rest.push_str(NO_SYNC);
        }
        self.put_error(
            None,
            &error_reply(&format!("ERR unknown command '{name}', with args beginning with: {rest}")),
        );
        ControlFlow::Continue(())
    }
}
