//! `completions` and `man-pages`, generated from the definition of the command line.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Command};
use clap_complete::Shell;

use crate::{Verdict, show};

/// `completions`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  source <(cluster-admin completions bash)
  cluster-admin completions fish > ~/.config/fish/completions/cluster-admin.fish")]
pub struct CompletionsArgs {
    /// The shell
    pub shell: Shell,
}

/// `man-pages`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin man-pages ~/.local/share/man/man1")]
pub struct ManPagesArgs {
    /// The directory for the pages, one per command
    pub dir: PathBuf,
}

/// Prints the completion script.
pub fn completions(args: &CompletionsArgs, mut command: Command) -> Verdict {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "cluster-admin", &mut script);
    // `show` reports a failure itself.
    let _ = show(&script);
    Verdict::Good
}

/// Writes the manual pages.
pub fn man_pages(ManPagesArgs { dir }: &ManPagesArgs, command: Command) -> Result<Verdict> {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command, dir));
    written.with_context(|| format!("cannot write to {}", dir.display()))?;
    Ok(Verdict::Good)
}
