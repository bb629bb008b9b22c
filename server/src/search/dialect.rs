//! The dialect of a search query that names none, and `FT.CONFIG`, which reads and sets it.

use std::sync::atomic::Ordering::Relaxed;

use carousel_admin::control_request::ControlRequest;
use carousel_commands::glob::{Case, glob_match};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_search::{Definition, Error, Request};
use carousel_shard::command::OwnedCommand;

use super::Reader;

const SETTING: &str = "search-default-dialect";
/// The setting's name in `FT.CONFIG`.
const OPTION: &[u8] = b"DEFAULT_DIALECT";
/// The dialect in which a shard reads a query that names none.
const BUILT_IN: u8 = 2;
const WARNING_PAUSE_NS: u64 = 60_000_000_000;

impl Reader<'_> {
    fn default_dialect(&self) -> u8 {
        let dialect = self.handle.node.settings().search_default_dialect;
        if dialect == 0 { BUILT_IN } else { dialect }
    }

    /// The query with this node's default dialect, so that all shards read it alike. `None` if it needs no change.
    pub(super) fn with_default_dialect(&self, command: &OwnedCommand) -> Option<OwnedCommand> {
        let dialect = self.default_dialect();
        (dialect != BUILT_IN && matches!(command.spec.id, CommandId::FtSearch | CommandId::FtAggregate)).then(
            || {
                let digit = [b'0' + dialect];
                let words = Vec::from_iter(command.argv().iter());
                // It is the first option, so the client's own overrides it.
                let words = [&words[..3], &[b"DIALECT", &digit], &words[3..]].concat();
                OwnedCommand::new(command.spec, command.database, &words)
            },
        )
    }

    /// Warns, at a limited rate, about a query that Redis would read differently. Its text may be private, and is not logged.
    pub(super) fn warn_of_dialect(&self, index: &Definition, request: &Request, arguments: &[&[u8]]) {
        let node = &self.handle.node;
        let now_ns = self.handle.now().mono_ns;
        let quiet_until_ns = &node.search.quiet_until_ns;
        if node.settings().search_default_dialect == 0
            && quiet_until_ns.load(Relaxed) <= now_ns
            && request.differs_in_dialect_one(arguments)
            && quiet_until_ns.fetch_max(now_ns + WARNING_PAUSE_NS, Relaxed) <= now_ns
        {
            tracing::warn!(
                "a query on the index {:?} names no DIALECT, and means something else in Redis' default dialect. Set \
                 {SETTING} to 1 for Redis' results, or to 2 to keep the current ones",
                index.name
            );
        }
    }

    /// `FT.CONFIG GET pattern` or `FT.CONFIG SET option value`.
    pub(crate) async fn configure_search(
        &self,
        arguments: &[&[u8]],
        out: &mut ReplyWriter<'_>,
    ) -> Result<(), Error> {
        let is = |word: &[u8], name: &[u8]| word.eq_ignore_ascii_case(name);
        match *arguments {
            [verb, pattern] if is(verb, b"GET") && glob_match(pattern, OPTION, Case::Insensitive) => {
                if out.version == Version::Resp2 {
                    out.array(1);
                }
                out.map(1);
                out.bulk(OPTION);
                out.bulk(&[b'0' + self.default_dialect()]);
                Ok(())
            }
            [verb, option, value] if is(verb, b"SET") && is(option, OPTION) => {
                let [digit @ b'1'..=b'4'] = value else {
                    return Err(Error::Refused("ERR DEFAULT_DIALECT must be from 1 to 4".into()));
                };
                self.set_default_dialect(digit - b'0').await.map(|()| out.ok()).map_err(Error::Refused)
            }
            [verb, option, ..] if is(verb, b"GET") || is(verb, b"SET") => {
                let name = option[..option.len().min(128)].escape_ascii();
                Err(Error::Refused(format!("ERR unknown or unsupported option of FT.CONFIG '{name}'")))
            }
            _ => {
                Err(Error::Refused("ERR syntax error. Use FT.CONFIG GET option, or SET option value".into()))
            }
        }
    }

    async fn set_default_dialect(&self, dialect: u8) -> Result<(), String> {
        let node = &self.handle.node;
        let value = dialect.to_string();
        if node.map().joined() {
            let request = ControlRequest::Settings([(SETTING.into(), Some(value.clone()))].into());
            self.handle.ask_control(request).await.ok_or("ERR the node is shutting down")??;
        }
        node.settings.update(|settings| settings.set_live(SETTING, &value).map(drop))
    }
}
