//! `database list`, `unshard`, `shard` and `cancel`.

mod advice;
pub mod change;
pub mod costs;
pub mod prefixes;

use std::time::Duration;

use anyhow::Result;
use carousel_protocol::admin::{DatabaseStatus, Databases};
use carousel_protocol::prefixes::{PrefixSummary, Rule};
use clap::{Args, Subcommand};
use comfy_table::Table;
use serde::Serialize;

use self::change::{CHANGE_TIMEOUT, ChangeArgs, Changed, change, with_progress};
use self::prefixes::{AllAdvice, rule_of, sizes_line, summaries};
use crate::connect::ask::Target;
use crate::{Format, Verdict, human};

const TIMEOUT: Duration = Duration::from_secs(60);

/// `database`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin database list
  cluster-admin database shard 0 --dry-run
  cluster-admin database shard 0 --only cache: --only session:
  cluster-admin database unshard 0

An unsharded database keeps all its keys in one slot, its home, so it must fit into one node. It behaves as one Redis in a standalone cluster and on the
proxy port. A sharded database, the default, spreads its keys over all nodes. A partly sharded one spreads only some prefixes, and the other keys
behave as before. A change moves the keys piece by piece while they serve, and needs all nodes. It goes on if this command stops; run the command
again to wait for it.")]
pub struct DatabaseArgs {
    #[command(subcommand)]
    action: Action,

    /// One JSON document, for programs
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show each database's mode, primary, keys and size, and its largest prefixes
    List,
    /// Keep all keys of databases in one slot each
    Unshard(Numbers),
    /// Spread the keys of databases over all slots, or only those with some prefixes
    Shard(ShardArgs),
    /// Take the databases of the running change back to the mode that they had
    Cancel,
}

#[derive(Debug, Args)]
struct Numbers {
    /// The databases, as SELECT takes them
    #[arg(value_name = "N", required = true)]
    numbers: Vec<u16>,

    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct ShardArgs {
    #[command(flatten)]
    chosen: Numbers,

    /// Spread only the keys with this prefix. Repeat it for each prefix; any that is left out returns to the home
    #[arg(long, value_name = "PREFIX", conflicts_with = "except")]
    only: Vec<String>,

    /// Spread all keys but those with this prefix. Repeat it for each prefix
    #[arg(long, value_name = "PREFIX")]
    except: Vec<String>,
}

impl ShardArgs {
    fn rule(&self) -> Result<Rule> {
        let rule = if self.only.is_empty() {
            Rule::Except(self.except.clone())
        } else {
            Rule::Only(self.only.clone())
        };
        Ok(rule.checked()?)
    }
}

/// The JSON of `database list`.
#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    all: Databases,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    prefixes: Vec<PrefixSummary>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    costs: Vec<carousel_protocol::prefixes::PrefixCost>,
}

/// `cluster-admin database`.
pub async fn run(target: &Target, args: &DatabaseArgs) -> Result<Verdict> {
    let format = Format::of(args.json);
    let give = async |Numbers { numbers, change: args }: &Numbers, rule: &Rule| {
        let goal = (|number| numbers.contains(&number), rule);
        change(target, &change_words(numbers, rule), goal, args, format)
            .await
            .map(|changed| (changed, numbers.clone()))
    };
    let (changed, numbers) = match &args.action {
        Action::List => return show_list(target, format).await,
        Action::Cancel => {
            let before = list(target).await?;
            let cancel = target.carousel(&["DATABASE", "CANCEL"], CHANGE_TIMEOUT);
            let all: Databases = with_progress(target, format, cancel).await?;
            let mut numbers = before.mode_change.map(|change| change.databases).unwrap_or_default();
            // An earlier change of the same command may have had other databases.
            let restored =
                before.databases.iter().zip(&all.databases).filter(|(old, new)| rule_of(old) != rule_of(new));
            numbers.extend(restored.map(|(old, _)| old.number));
            (Changed { all, advice: AllAdvice::default() }, numbers)
        }
        Action::Unshard(chosen) => give(chosen, &Rule::NONE).await?,
        Action::Shard(shard) => give(&shard.chosen, &shard.rule()?).await?,
    };
    for one in changed.all.databases.iter().filter(|one| numbers.contains(&one.number)) {
        let whose = if one.rule.is_some() { "the primary of its home" } else { "its primary" };
        let place = one.primary.as_ref().map(|primary| format!("; {whose} is {primary}")).unwrap_or_default();
        format.text(format!("database {} is {}{place}", one.number, mode_of(one)));
    }
    format.notes(&changed.all.notes);
    format.json(&changed)?;
    Ok(Verdict::Good)
}

async fn show_list(target: &Target, format: Format) -> Result<Verdict> {
    let all = list(target).await?;
    let has_keys_at_home = all.databases.iter().any(|one| one.slot.is_some() && one.keys > 0);
    // The user may lack the right to see the names of keys.
    let prefixes =
        if has_keys_at_home { summaries(target, &[]).await.unwrap_or_default() } else { Vec::new() };
    format.text(table(&all.databases).to_string());
    prefixes.iter().filter_map(sizes_line).for_each(|line| format.text(line));
    let costs = costs::ask(target).await;
    if let Some(table) = costs::table(&costs) {
        format.text(table);
    }
    format.notes(&all.notes);
    format.json(&Listed { all, prefixes, costs })?;
    Ok(Verdict::Good)
}

/// Makes every database unsharded. Returns the notes for the operator.
pub async fn unshard_all(target: &Target) -> Result<Vec<String>> {
    let numbers: Vec<_> = list(target).await?.databases.iter().map(|one| one.number).collect();
    let words = change_words(&numbers, &Rule::NONE);
    let goal = (|_| true, &Rule::NONE);
    let args = ChangeArgs { yes: true, ..ChangeArgs::default() };
    Ok(change(target, &words, goal, &args, Format::Text).await?.all.notes)
}

/// The databases and their modes.
pub async fn list(target: &Target) -> Result<Databases> {
    target.carousel(&["DATABASE"], TIMEOUT).await
}

/// A database's mode in words, with its rule.
pub fn mode_of(database: &DatabaseStatus) -> String {
    database.rule.as_ref().map_or_else(|| database.mode.clone(), |rule| format!("partly sharded ({rule})"))
}

/// The arguments of `CAROUSEL DATABASE` that give databases a rule.
pub fn change_words(numbers: &[u16], rule: &Rule) -> Vec<String> {
    let mut words = vec![if *rule == Rule::NONE { "UNSHARD" } else { "SHARD" }.into()];
    words.extend(numbers.iter().map(u16::to_string));
    if !rule.prefixes().is_empty() {
        words.extend([rule.keyword().to_uppercase(), rule.prefixes().len().to_string()]);
        words.extend_from_slice(rule.prefixes());
    }
    words
}

/// The arguments of this program that do the same for one database.
pub fn arguments_for(number: u16, rule: &Rule) -> Vec<String> {
    let action = if *rule == Rule::NONE { "unshard" } else { "shard" };
    let option = |prefix: &String| match prefix.starts_with('-') {
        true => vec![format!("--{}={prefix}", rule.keyword())],
        false => vec![format!("--{}", rule.keyword()), prefix.clone()],
    };
    ["database".into(), action.into(), number.to_string()]
        .into_iter()
        .chain(rule.prefixes().iter().flat_map(option))
        .collect()
}

/// A command with these arguments, for a shell. Names of keys come from clients, so they may hold anything.
pub fn command_line(arguments: &[String]) -> String {
    let words: Vec<_> = arguments.iter().map(|word| human::shell_word(word)).collect();
    format!("cluster-admin {}", words.join(" "))
}

fn table(databases: &[DatabaseStatus]) -> Table {
    let mut table = human::table(&["database", "mode", "primary", "slot", "keys", "size"], 3);
    for one in databases {
        table.add_row([
            one.number.to_string(),
            mode_of(one),
            one.primary.clone().unwrap_or_else(|| "all nodes".into()),
            one.slot.map(|slot| slot.to_string()).unwrap_or_default(),
            human::count(one.keys),
            human::bytes(one.bytes),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_command_passes_any_prefix_through_a_shell() {
        let rule = Rule::Only(["-a:", "a;b:", "cache:", "it's\x1b:"].map(String::from).into());
        assert_eq!(
            command_line(&arguments_for(0, &rule)),
            r"cluster-admin database shard 0 '--only=-a:' --only 'a;b:' --only cache: --only $'it\'s\x1b:'"
        );
    }
}
