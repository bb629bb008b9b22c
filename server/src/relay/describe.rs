//! Finds out which slots a script, a transaction or a command on several keys uses, and how the relay must order it.

use std::borrow::Cow;

use carousel_commands::{home_of, slots_of_keys};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::{Database, SlotId, has_hash_tag};
use carousel_relay::{Description, Reach, Traits};
use carousel_shard::command::CommandRef;

use super::Router;
use crate::execute::databases::crosses_databases;
use crate::execute::script::Program;
use crate::plan::reads_unnamed_keys;

/// Describes a request. `commands` are data commands, queries and scripts. `watched` has the slots of watched keys.
///
/// # Errors
/// The text of the error reply to a script that cannot run.
pub(crate) fn describe<'a>(
    router: &Router,
    commands: impl Iterator<Item = CommandRef<'a>>,
    watched: &[SlotId],
) -> Result<Description, Cow<'static, str>> {
    let handle = &*router.handle;
    let mut slots = watched.to_vec();
    let mut traits = Traits::default();
    let mut names_all_keys = true;
    let mut has_script = false;
    // The slots that the keys of databases in a change of mode will have once the change has spread them.
    let mut spread_slots = Vec::new();
    for command in commands {
        let CommandRef { spec, argv, database } = command;
        if let Some((home, 1.., rules)) = database.layout() {
            spread_slots.extend(slots_of_keys(spec, argv, database.with_rules(home, SlotId::COUNT, rules)));
        }
        let slots_before = slots.len();
        let home = home_of(spec, argv, database);
        match home {
            Some(home) => slots.push(home),
            None => slots.extend(slots_of_keys(spec, argv, database)),
        }
        names_all_keys &= home.is_some() || !reads_unnamed_keys(spec, argv);
        names_all_keys &= !crosses_databases(handle, command);
        traits.add(spec);
        if !spec.is_script() {
            continue;
        }
        let program = Program::find(handle, spec, argv)?;
        let mentions = program.mentions(argv);
        has_script = true;
        names_all_keys &= slots.len() > slots_before;
        traits.needs_sources |= matches!(spec.id, CommandId::EvalSha | CommandId::EvalShaRo);
        traits.may_widen |= mentions.other_keys && database.home().is_none() || mentions.database;
        if program.may_leave_slot()
            && (traits.writes || !program.is_read_only)
            && !router.undoes_scripts_in(database)
        {
            // As a precaution, a script that is likely to leave its slot begins on copies.
            let mut keys = argv.skip(3).iter().take(program.key_count);
            let may_use_any_slot = database.is_sharded() && handle.may_cross_slots();
            let computes_keys = mentions.other_keys && home.is_none() && !keys.all(has_hash_tag);
            let may_select = mentions.database && !router.routes().unsharded.is_empty();
            names_all_keys &= !(computes_keys && !may_use_any_slot || may_select);
        }
        if !program.is_read_only {
            traits.writes = true;
            traits.stores = true;
            traits.pushes |= mentions.pushes || mentions.publishes;
            traits.publishes |= mentions.publishes;
        }
    }
    if has_script && let [first, others @ ..] = &spread_slots[..] {
        // In the home of a changing database, a script is likely to meet a key that has left. On copies, it finds any key.
        names_all_keys &= watched.is_empty() && others.iter().all(|slot| slot == first);
    }
    slots.dedup();
    let reach = match slots[..] {
        [slot] if names_all_keys => Reach::Slot(slot),
        _ if names_all_keys && !has_script => Reach::Slots(slots.into()),
        _ => Reach::Any,
    };
    Ok(Description { reach, traits })
}

impl Router {
    /// Whether a primary undoes a script that begins in this database and then needs another slot.
    /// See also [`Context::begin_undo`](crate::execute::context::Context::begin_undo).
    pub(crate) fn undoes_scripts_in(&self, database: Database) -> bool {
        self.handle.has_other_members() || !database.is_sharded()
    }
}
