//! The dialect of a search query that names none, and `FT.CONFIG`, which reads and sets it.

use carousel_admin::control_request::ControlRequest;
use carousel_commands::glob::{Case, glob_match};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_search::{Error, Request};
use carousel_settings::SettingsChange;
use carousel_shard::command::OwnedCommand;

use super::Reader;

const SETTING: &str = "search-default-dialect";
/// The setting's name in `FT.CONFIG`.
const OPTION: &[u8] = b"DEFAULT_DIALECT";
/// The dialect in which a shard reads a query that names none.
const BUILT_IN: u8 = 2;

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

    /// Refuses a query whose meaning depends on the dialect, if neither the query nor a setting names one.
    pub(super) fn check_dialect(&self, request: &Request, arguments: &[&[u8]]) -> Result<(), Error> {
        let has_default = self.handle.node.settings().search_default_dialect != 0;
        if has_default || !request.differs_in_dialect_one(arguments) {
            return Ok(());
        }
        Err(Error::Refused(
            "ERR the meaning of this query depends on its dialect. Add DIALECT 1 or DIALECT 2, or set a default with \
             FT.CONFIG SET DEFAULT_DIALECT. Redis' default is 1"
                .into(),
        ))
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
        let value = dialect.to_string();
        if !self.handle.node.map().joined() {
            return self.handle.node.settings.update(|settings| settings.set_live(SETTING, &value).map(drop));
        }
        let request = ControlRequest::ConfigureCluster(SettingsChange(vec![(SETTING.into(), value)]));
        self.handle.ask_control(request).await.ok_or("ERR the node is shutting down")?.map(drop)
    }
}
