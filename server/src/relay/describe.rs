//! Finds out which slots a script, a transaction or a command on several keys uses, and how the relay must order it.

use std::borrow::Cow;

use carousel_commands::{home_of, slots_of_keys};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandId;
use carousel_relay::{Description, Reach, Traits};
use carousel_shard::command::CommandRef;

use super::Router;
use crate::execute::databases::crosses_databases;
use crate::execute::script::{Program, needs_guard};
use crate::plan::{is_script, reads_unnamed_keys};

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
    let mut has_coordination = false;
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
        has_coordination |= spec.is_coordination();
        if !is_script(spec) {
            continue;
        }
        let program = Program::find(handle, spec, argv)?;
        let mentions = program.mentions(argv);
        has_script = true;
        names_all_keys &= slots.len() > slots_before;
        // A script that selects another database must start again on copies. At its primary, it could not once it or its
        // transaction has written.
        let may_select_too_late =
            mentions.late_database && !program.is_read_only || mentions.database && traits.writes;
        names_all_keys &= !(may_select_too_late && home.is_some());
        traits.needs_sources |= matches!(spec.id, CommandId::EvalSha | CommandId::EvalShaRo);
        traits.may_widen |= mentions.other_keys && database.home().is_none();
        if home.is_none()
            && let Some(wide) = &router.routes().wide_scripts
            && needs_guard(handle, wide, &program, command)
        {
            traits.is_guarded = true;
            traits.may_widen = true;
        }
        if !program.is_read_only {
            traits.writes = true;
            traits.stores = true;
            traits.pushes |= mentions.pushes || mentions.publishes;
            traits.publishes |= mentions.publishes;
        }
    }
    if has_script && let [first, others @ ..] = &spread_slots[..] {
        // In the home of a changing database, a script could meet a key that has left, after a write. On copies, it finds any key.
        names_all_keys &= watched.is_empty() && others.iter().all(|slot| slot == first);
    }
    slots.dedup();
    let reach = match slots[..] {
        [slot] if names_all_keys => Reach::Slot(slot),
        _ if names_all_keys && !has_script => Reach::Slots(slots.into()),
        _ => Reach::Any,
    };
    // Copies cannot serve a `CO.*` command on a script's key.
    traits.is_guarded &= matches!(reach, Reach::Slot(_)) && !has_coordination;
    Ok(Description { reach, traits })
}
