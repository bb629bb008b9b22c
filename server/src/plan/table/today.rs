//! The planner, followed by the decisions that a connection still makes by itself: in `begin`, `run_plan`, `run_relayed`, `way_to` and
//! `sort_out`. They need a node there, so this repeats them in the same order.

use carousel_commands::{is_flush, parse_cluster_cursor, slots_of_keys};
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, Group, Place};
use carousel_protocol::resp::{Argv, Version};
use carousel_protocol::{Database, ShardId, SlotId};
use carousel_shard::backup::slot_of_backup_request;
use carousel_shard::command::{Caller, OwnedCommand, Scope, User};
use carousel_shard::databases::needs_proxy_port;

use super::situation::{ClientKind, Situation};
use crate::connection::replica_port::READ_ONLY;
use crate::connection::transaction::multi::is_never_queued;
use crate::execute::search::in_transaction::NOT_UNSHARDED;
use crate::plan::*;

struct Today<'a> {
    spec: &'static CommandSpec,
    argv: Argv<'a>,
    it: &'a Situation,
    view: View,
    only_shard: Option<ShardId>,
    forwards: bool,
    is_replica: bool,
    reads_copies: bool,
    follows_redirections: bool,
}

fn refuse(text: &str) -> String {
    format!("Refuse({})", &text[..text.len().min(40)])
}

fn shown(target: Target) -> String {
    match target {
        Target::One(OneShard { shard, scope, slot }) => format!("shard {} {scope:?} {slot}", shard.0),
        other => format!("{other:?}"),
    }
}

pub(super) fn plan_of(command: &OwnedCommand, kind: ClientKind, it: &Situation) -> String {
    use ClientKind::{ClusterNode, OneServer, Replica, ShardPort};
    let relays = matches!(kind, OneServer { .. } | Replica { .. });
    let today = Today {
        spec: command.spec,
        argv: command.argv(),
        it,
        view: View {
            own_slot: SlotId::new(0).unwrap(),
            shard_count: if it.has_one_shard { 1 } else { 3 },
            may_cross_slots: it.is_lone || relays,
            relays,
        },
        only_shard: if let ShardPort { shard, .. } = kind { Some(shard) } else { None },
        forwards: matches!(kind, ClusterNode { forwards: true } | ShardPort { forwards: true, .. }),
        is_replica: matches!(kind, Replica { .. }),
        reads_copies: matches!(kind, Replica { .. } | OneServer { reads_copies: true }),
        follows_redirections: !relays || matches!(kind, Replica { follows_redirections: true }),
    };
    if it.is_at_exec { today.at_exec() } else { today.begin() }
}

impl Today<'_> {
    fn caller(&self) -> Caller {
        let database = if self.view.relays { self.it.database } else { Database::MAIN };
        let user = (!self.it.is_anonymous).then_some(User::Unlimited);
        Caller { user, only_shard: self.only_shard, ..Caller::internal(database, Version::Resp2) }
    }

    fn is(&self, name: &str) -> bool {
        self.argv.len() > 1 && self.argv.get(1).eq_ignore_ascii_case(name.as_bytes())
    }

    fn is_write_at_replica(&self) -> bool {
        let is_writing_script = self.spec.is_script() && self.spec.may_write() && !self.it.lacks_script;
        !self.it.is_lone && (is_writing_script || self.spec.flags_for(self.argv).contains(Flags::WRITE))
    }

    fn is_allowed_in_multi(&self) -> bool {
        let Self { spec, argv, .. } = *self;
        let may_query = self.view.relays && spec.is_query() && self.it.database.lasting_home().is_some();
        let begins_later = matches!(spec.id, CommandId::BgSave | CommandId::BgRewriteAof);
        let is_about_waits = spec.place == Place::Connection && spec.is_coordination();
        may_query || !(spec.place_for(argv) == Place::Control && !begins_later || is_about_waits)
    }

    fn begin(&self) -> String {
        let Self { spec, argv, it, view, .. } = *self;
        let slot = first_slot(spec, argv);
        let mut plan = plan(spec, argv, slot, self.caller(), None, &view);
        match plan {
            Plan::Reject(Rejection::NoAuth) if spec.id == CommandId::Carousel && self.is("NODECALL") => {
                return "NodeCall".into();
            }
            Plan::Reject(rejection) => return format!("Reject({rejection:?})"),
            _ => {}
        }
        if it.is_subscriber
            && !it.is_resp3
            && let Some(text) = carousel_admin::pubsub::refusal(spec, argv)
        {
            return refuse(&text[..17]);
        }
        let mut noted = "";
        if self.is_replica {
            let has_keys = slots_of_keys(spec, argv, it.database).next().is_some();
            if self.is_write_at_replica() && !(it.has_writable_replica && has_keys && it.is_primary) {
                let is_moved = slot.is_some() && self.follows_redirections && it.database.is_sharded();
                return if is_moved {
                    refuse(&format!("MOVED {} primary:1", slot.unwrap()))
                } else {
                    refuse(READ_ONLY)
                };
            }
            let is_local = match plan {
                Plan::Relayed(Relayed::Refused(_)) => {
                    matches!(spec.id, CommandId::Cluster | CommandId::ClusterScan)
                        && (self.follows_redirections || !it.has_options)
                }
                Plan::Relayed(Relayed::Nodes) => self.follows_redirections || spec.id == CommandId::Client,
                _ => false,
            };
            if is_local {
                plan = route(spec, argv, slot, self.caller(), &View { relays: false, ..view });
            }
        } else if view.relays {
        } else if !it.database.is_sharded() && uses_database(spec, slot) {
            let caller = Caller { database: it.database, ..self.caller() };
            return self.run_plan(route_forwarded(
                spec,
                argv,
                slot,
                caller,
                self.forwards && !it.is_queuing,
                &view,
            ));
        } else if !it.is_lone && spec.may_write() {
            noted = ", for WAIT";
        }
        if it.is_queuing && !is_never_queued(spec) {
            let checks = if !view.relays && spec.id != CommandId::Unwatch { "checked" } else { "unchecked" };
            let allowed = if self.is_allowed_in_multi() { "allowed" } else { "forbidden" };
            return format!("Queue({checks}, {allowed}){noted}");
        }
        format!("{}{noted}", self.run_plan(plan))
    }

    fn run_plan(&self, plan: Plan) -> String {
        let Self { spec, argv, it, view, .. } = *self;
        let slot = match plan {
            Plan::Data(target) | Plan::Blocking(target) | Plan::Copy(target) => match target {
                Target::One(OneShard { scope: Scope::Slot | Scope::Slots, slot, .. }) => Some(slot),
                _ => None,
            },
            Plan::Script(slot) => slot,
            Plan::AnySlot(slot) => Some(slot),
            _ => None,
        };
        if let Some((only, slot)) = self.only_shard.zip(slot)
            && view.owner(slot) != only
            && it.has_options
        {
            return refuse(&format!("MOVED {slot} shard:1"));
        }
        if spec.id == CommandId::Debug && spec.place_for(argv) == Place::Slot && it.has_options {
            return refuse("ERR DEBUG is off");
        }
        let on_shard = |one| format!("OnShard({})", shown(Target::One(one)));
        let monitored = if it.is_monitored { ", after execution" } else { "" };
        let is_spread = view.shard_count > 1 && self.only_shard.is_none();
        match plan {
            Plan::Data(_) | Plan::EachShard(_) if spec.id == CommandId::Scan && self.scans_other_nodes() => {
                self.apart(Plan::Relayed(Relayed::AllKeys))
            }
            Plan::InCluster(slot) => self.in_cluster(slot),
            Plan::BlockingInCluster => format!("RelayBlocking{monitored}"),
            Plan::Session | Plan::Report | Plan::Control | Plan::Relayed(Relayed::Nodes)
                if self.scoped().is_some() =>
            {
                self.apart(plan)
            }
            Plan::Relayed(Relayed::Atomic) => {
                let unknown = if spec.is_script() && it.lacks_script { monitored } else { "" };
                let subscriptions = if it.is_subscriber { ", after subscriptions" } else { "" };
                format!("RelayAtomic{unknown}{subscriptions}")
            }
            Plan::Relayed(Relayed::Publish) if !it.is_monitored => "RelayMessage".into(),
            Plan::Relayed(Relayed::Subscribe) if it.has_options && !it.has_open_requests => "Session".into(),
            Plan::Relayed(Relayed::Refused(text)) => refuse(text),
            Plan::Relayed(_) | Plan::Report => self.apart(plan),
            Plan::Data(Target::All)
                if matches!(spec.id, CommandId::DbSize | CommandId::Keys | CommandId::RandomKey)
                    && is_spread
                    && view.may_cross_slots =>
            {
                "ReadAllShards".into()
            }
            Plan::Data(Target::One(_) | Target::All) if spec.place == Place::AllShards => {
                let own = OneShard { shard: ShardId(0), scope: Scope::Shard, slot: view.own_slot };
                let is_saved = spec.id == CommandId::FlushAll && it.has_options;
                match (is_flush(spec), is_spread) {
                    (true, _) if is_saved || self.flushes_indexes() => "Flush(Awaited)".into(),
                    (true, true) => "Flush(Locked)".into(),
                    (true, false) => format!("Flush({})", on_shard(own)),
                    (false, true) => "Locked(All)".into(),
                    (false, false) => on_shard(own),
                }
            }
            Plan::Copy(target) => format!("Copy({})", shown(target)),
            Plan::Data(Target::One(one)) => on_shard(one),
            Plan::Data(target) => format!("Locked({target:?})"),
            Plan::Blocking(target) => format!("Block({})", shown(target)),
            Plan::Script(slot) => format!("Script({slot:?})"),
            Plan::Transaction => {
                let relay = if view.relays && matches!(spec.id, CommandId::Exec | CommandId::Watch) {
                    "Relay"
                } else {
                    ""
                };
                format!("{relay}{:?}{}", spec.id, self.follows())
            }
            Plan::ClusterScanStart | Plan::Migrate => format!("{plan:?}"),
            Plan::Session => {
                let name = match spec.id {
                    CommandId::CoWait => "StartWait",
                    CommandId::CoPoll => "PollWaits",
                    CommandId::CoCancel => "CancelWaits",
                    CommandId::Wait | CommandId::WaitAof if view.relays && !it.is_lone => {
                        "AwaitReplicas(AtPrimaries)"
                    }
                    CommandId::Wait | CommandId::WaitAof => "AwaitReplicas(Here)",
                    _ => "Session",
                };
                let messages =
                    if spec.group_id() == Group::PubSub && !view.relays { ", after messages" } else { "" };
                format!("{name}{}{messages}", self.follows())
            }
            Plan::Control => self.control(),
            Plan::Reject(_) => refuse(&needs_proxy_port(it.database)),
            Plan::AnySlot(slot) => format!("BatchOfSlot({slot:?})"),
            Plan::EachShard(Target::One(one)) => format!("Scan({:?})", one.shard),
            Plan::EachShard(_) => "EachShard".into(),
            Plan::Debug if view.relays => "Debug(AtPrimaries)".into(),
            Plan::Debug => "Debug(Here)".into(),
        }
    }

    fn control(&self) -> String {
        let Self { spec, argv, it, .. } = *self;
        if spec.id == CommandId::Cluster {
            if self.is_replica && self.is("FORGET") && argv.get(2) == b"myself" {
                return "Acknowledge".into();
            }
            let is_refused = match spec.subcommand(argv.get(1)).unwrap().name {
                "SETSLOT" if it.has_options => !argv.get(3).eq_ignore_ascii_case(b"STABLE"),
                "ADDSLOTS" | "ADDSLOTSRANGE" | "DELSLOTS" | "DELSLOTSRANGE" | "FLUSHSLOTS"
                | "MIGRATESLOTS" | "REPLICATE" | "RESET" | "SETSLOT" => self.only_shard.is_some(),
                _ => false,
            };
            if is_refused || argv.iter().any(|word| word == b"shard") {
                return refuse("ERR Slots belong to nodes, not to the shard endpoints");
            }
        }
        match slot_of_backup_request(spec, argv, self.view.shard_count) {
            Some(Ok(slot)) => format!("OnShard(shard {} Backup {slot})", self.view.owner(slot).0),
            Some(Err(text)) => refuse(text),
            None => "Control".into(),
        }
    }

    fn follows(&self) -> String {
        let Self { spec, argv, it, .. } = *self;
        let is_own = matches!(spec.group_id(), Group::Connection | Group::Transactions)
            || matches!(spec.id, CommandId::Time | CommandId::Wait);
        let stops_clients = spec.id == CommandId::Client && spec.flags_for(argv).contains(Flags::ADMIN);
        let relayed = if !is_own || it.is_subscriber && spec.group_id() == Group::Connection {
            ", after replies"
        } else if spec.id == CommandId::Watch || stops_clients || it.is_monitored {
            ", after execution"
        } else {
            ""
        };
        let is_held = spec.id == CommandId::Exec && it.is_subscriber && self.view.relays;
        format!("{relayed}{}", if is_held { ", after subscriptions" } else { "" })
    }

    fn scans_other_nodes(&self) -> bool {
        if self.view.relays || !self.it.database.is_sharded() || self.it.is_lone {
            return false;
        }
        let cursor = parse_cluster_cursor(self.argv.get(1));
        self.it.has_options || self.view.shard_count > 1 && cursor.is_some_and(|cursor| cursor != 0)
    }

    fn flushes_indexes(&self) -> bool {
        let is_whole = self.view.relays || self.it.is_lone && self.only_shard.is_none();
        is_flush(self.spec) && is_whole && self.it.has_indexes
    }

    fn in_cluster(&self, slot: SlotId) -> String {
        let Self { spec, argv, it, .. } = *self;
        let is_plain_read = spec.flags.contains(Flags::READONLY)
            && matches!(spec.place_for(argv), Place::Key | Place::Blocking)
            && !reads_unnamed_keys(spec, argv)
            && !it.watches_keys;
        let way = if it.is_primary && !it.has_open_requests {
            "Direct"
        } else if self.reads_copies && !it.is_primary && is_plain_read && !it.has_open_requests {
            "ReadCopy"
        } else if it.has_local_reads && is_plain_read && !it.is_tracking && !it.is_primary {
            "ReadUnderLease"
        } else {
            "Relay"
        };
        if self.flushes_indexes() { "Apart(FlushHome)".into() } else { format!("{way}({slot:?})") }
    }

    fn scoped(&self) -> Option<&'static str> {
        let scoped = match self.spec.id {
            CommandId::Config if self.is("SET") && self.argv.len().is_multiple_of(2) => "Configure",
            CommandId::Config if self.is("REWRITE") => "Rewrite",
            CommandId::Config if self.is("RESETSTAT") => "ResetStats",
            CommandId::Info => "Info",
            CommandId::SlowLog if !self.is("HELP") => "Log",
            CommandId::Acl if self.is("LOG") => "Log",
            CommandId::Monitor => "Monitor",
            CommandId::BgSave | CommandId::BgRewriteAof => "Save",
            CommandId::LastSave => "LastSave",
            _ => return None,
        };
        let is_about_settings = matches!(scoped, "Configure" | "Rewrite");
        (self.view.relays && !self.is_replica && (is_about_settings || self.it.has_options)).then_some(scoped)
    }

    fn apart(&self, plan: Plan) -> String {
        if let Some(scoped) = self.scoped() {
            return format!("Apart(Scoped({scoped}))");
        }
        let name = match plan {
            Plan::Relayed(Relayed::AllKeys) if !self.follows_redirections || self.it.is_lone => {
                "AllKeys(All)"
            }
            Plan::Relayed(Relayed::AllKeys) if !self.view.relays && self.it.database.is_sharded() => {
                "AllKeys(Scanned)"
            }
            Plan::Relayed(Relayed::AllKeys) if self.spec.id == CommandId::Scan => {
                "AllKeys(OfCopiedPrimaries)"
            }
            Plan::Relayed(Relayed::AllKeys) => "AllKeys(OfOwnPrimary)",
            Plan::Relayed(Relayed::Batch) => "Batch",
            Plan::Relayed(Relayed::Search) => "Search",
            Plan::Relayed(Relayed::Nodes) => "EveryNode",
            Plan::Relayed(Relayed::Publish) => "Publish",
            Plan::Relayed(Relayed::Subscribe) => "Subscribe",
            Plan::Relayed(Relayed::Track) => "Track",
            Plan::Relayed(Relayed::Refused(text)) => return refuse(text),
            Plan::Report => "Report",
            _ => "Session",
        };
        format!("Apart({name})")
    }

    fn at_exec(&self) -> String {
        let Self { spec, argv, it, view, .. } = *self;
        let is_never_there = is_never_queued(spec) || !self.is_allowed_in_multi();
        let plan = plan(spec, argv, first_slot(spec, argv), self.caller(), None, &view);
        if is_never_there || matches!(plan, Plan::Reject(Rejection::Arity | Rejection::Subcommand)) {
            return "never queued".into();
        }
        match plan {
            Plan::Data(target) if !view.relays => format!("Data({})", shown(target)),
            Plan::Blocking(target) if !view.relays => format!("Blocking({})", shown(target)),
            Plan::Copy(target) if !view.relays => format!("Copy({})", shown(target)),
            Plan::EachShard(target) if !view.relays => format!("EachShard({})", shown(target)),
            Plan::Reject(_) => "CrossSlot".into(),
            _ if !view.relays => format!("{plan:?}"),
            _ if self.is_replica && self.is_write_at_replica() => refuse(READ_ONLY),
            Plan::Relayed(Relayed::Batch) => refuse("ERR CO.EXEC over several slots is not allowed inside"),
            _ if spec.id == CommandId::Debug && spec.place_for(argv) != spec.place => {
                refuse("ERR this DEBUG subcommand is not allowed inside")
            }
            Plan::Relayed(Relayed::Search) if it.database.lasting_home().is_none() => refuse(NOT_UNSHARDED),
            Plan::InCluster(_)
            | Plan::BlockingInCluster
            | Plan::Relayed(Relayed::Atomic | Relayed::Search) => "OnKeys".into(),
            _ if matches!(
                spec.id,
                CommandId::Ping | CommandId::Echo | CommandId::Time | CommandId::Unwatch
            ) || spec.id == CommandId::Script && self.is("EXISTS") =>
            {
                "AtOnce".into()
            }
            plan => self.apart(plan),
        }
    }
}
