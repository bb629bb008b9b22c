//! The plan of one command as a short text.

use carousel_node::clients::ClientKind;
use carousel_shard::command::OwnedCommand;

use super::situation::{Client, Situation};
use crate::plan::{
    Executor, Flush, Follows, Incoming, LocalPlan, OneShard, Plan, Planner, QueuedPlan, Queuing, Target,
};

pub(super) fn plan_of(command: &OwnedCommand, kind: ClientKind, situation: &Situation) -> String {
    let planner = Planner::new(kind, situation.database, situation.view());
    let request = Incoming::new(command.spec, command.argv());
    if !situation.is_at_exec {
        return plan(planner.plan(&request, &Client { kind, situation }));
    }
    // `EXEC` finds only what has been queued. A write gets there if it has arrived at a primary.
    let queuing = Situation { is_queuing: true, is_lone: true, ..*situation };
    let as_lone = Planner::new(kind, situation.database.plain(), queuing.view());
    let queued = as_lone.plan(&request, &Client { kind, situation: &queuing });
    if !matches!(queued.executor, Executor::Queue(Queuing { is_allowed: true, .. })) {
        return "never queued".into();
    }
    if !kind.relays() {
        return local_plan(planner.view().plan_owned(command));
    }
    let command = OwnedCommand::of(command.spec, situation.database, command.argv());
    match planner.plan_queued(&command, &Client { kind, situation }) {
        QueuedPlan::Refuse(text) => refusal(&text),
        other => format!("{other:?}"),
    }
}

fn plan(Plan { executor, follows, writes_here }: Plan) -> String {
    let mut text = match executor {
        Executor::Refuse(error) => refusal(&error.into_text()),
        Executor::OnShard(one) => format!("OnShard({})", part(one)),
        Executor::Flush(Flush::OnShard(one)) => format!("Flush(OnShard({}))", part(one)),
        Executor::Copy(keys) => format!("Copy({})", target(keys)),
        Executor::Block(keys) => format!("Block({})", target(keys)),
        Executor::Queue(Queuing { is_checked, is_allowed }) => {
            let checked = if is_checked { "checked" } else { "unchecked" };
            let allowed = if is_allowed { "allowed" } else { "forbidden" };
            format!("Queue({checked}, {allowed})")
        }
        other => format!("{other:?}"),
    };
    let Follows { execution, replies, messages, subscriptions } = follows;
    for (applies, words) in [
        (execution, ", after execution"),
        (replies, ", after replies"),
        (messages, ", after messages"),
        (subscriptions, ", after subscriptions"),
        (writes_here, ", for WAIT"),
    ] {
        if applies {
            text.push_str(words);
        }
    }
    text
}

fn local_plan(local: LocalPlan) -> String {
    match local {
        LocalPlan::Data(keys) => format!("Data({})", target(keys)),
        LocalPlan::Blocking(keys) => format!("Blocking({})", target(keys)),
        LocalPlan::Copy(keys) => format!("Copy({})", target(keys)),
        LocalPlan::EachShard(keys) => format!("EachShard({})", target(keys)),
        other => format!("{other:?}"),
    }
}

/// The start of an error, without a command's name in quotes: commands with the same plans then share a section.
fn refusal(text: &str) -> String {
    let start = text.split(" '").next().unwrap();
    format!("Refuse({})", &start[..start.len().min(40)])
}

fn target(target: Target) -> String {
    match target {
        Target::One(one) => part(one),
        other => format!("{other:?}"),
    }
}

fn part(OneShard { shard, scope, slot }: OneShard) -> String {
    format!("shard {} {scope:?} {slot}", shard.0)
}
