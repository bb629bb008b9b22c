//! `cluster-admin load` in the background, read through the line that it prints each second.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::binaries::binary;
use crate::death_signal::dies_with_this_thread;
use crate::wait::eventually;

/// A running `cluster-admin load`. It is killed when dropped.
pub struct Generator {
    child: Child,
    files: TempDir,
}

/// One line of the timed phase.
#[derive(Clone, Copy, Debug)]
struct Second {
    succeeded: u64,
    outstanding: u64,
    /// Since the start.
    errors: u64,
}

impl Second {
    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.strip_prefix("load ")?.split_whitespace().collect();
        let number = |word: &str| word.replace(',', "").parse().ok();
        let after = |name| number(words.get(words.iter().position(|word| *word == name)? + 1)?);
        // The last field shows that the line is complete.
        after("violations")?;
        let succeeded = number(words.iter().find_map(|word| word.strip_suffix("/s"))?)?;
        Some(Self { succeeded, outstanding: after("outstanding")?, errors: after("errors")? })
    }
}

impl Generator {
    /// Starts `cluster-admin --node NODE load OPTIONS` for at most ten minutes, and waits until its timed phase runs.
    ///
    /// # Panics
    /// If it does not get that far.
    pub async fn start(node: &str, options: &str) -> Self {
        let files = tempfile::Builder::new().prefix("carousel-load-").tempdir().expect("files can be made");
        let file = |name| File::create(files.path().join(name)).expect("a file can be made");
        let mut command = Command::new(binary("cluster-admin"));
        command.args(["--node", node, "load", "--json", "--allow-errors", "--duration", "10m"]);
        command.args(options.split_whitespace()).stdin(Stdio::null()).stdout(file("out")).stderr(file("err"));
        dies_with_this_thread(&mut command);
        let generator = Self { child: command.spawn().expect("cluster-admin can be executed"), files };
        generator.errors().await;
        generator
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.files.path().join(name)).expect("it prints text")
    }

    fn seconds(&self) -> Vec<Second> {
        self.read("err").lines().filter_map(Second::parse).collect()
    }

    /// Waits for a second that begins after this call and in which the load runs well. Returns the number of failed
    /// requests since the start.
    pub async fn errors(&self) -> u64 {
        let seen = self.seconds().len();
        eventually("the load has a second without errors or a backlog", async || {
            let seconds = self.seconds();
            match seconds[seen..] {
                [.., before, last]
                    if last.errors == before.errors && last.outstanding < last.succeeded / 4 =>
                {
                    Ok(last.errors)
                }
                _ => Err(self.read("err").lines().last().unwrap_or_default().to_owned()),
            }
        })
        .await
    }

    /// Stops it as Ctrl-C does, and returns its report.
    ///
    /// # Panics
    /// If it read a wrong value, or more than `errors` requests failed.
    pub async fn stop(mut self, errors: u64) -> serde_json::Value {
        kill_process(Pid::from_child(&self.child), Signal::INT).expect("a child can be signalled");
        eventually("the load ends", async || self.child.try_wait().expect("a child").ok_or("it runs")).await;
        let out = self.read("out");
        let report: serde_json::Value =
            serde_json::from_str(&out).unwrap_or_else(|_| panic!("no report: {out}{}", self.read("err")));
        assert!(report["violations"] == 0 && report["errors"].as_u64() <= Some(errors), "{out}");
        report
    }

    /// Checks that no more than `errors` requests have failed so far.
    ///
    /// # Panics
    /// With the report, if more have.
    pub async fn assert_errors(self, errors: u64, step: &str) -> Self {
        if self.errors().await > errors {
            eprintln!("requests failed during this step: {step}");
            self.stop(errors).await;
            unreachable!("the report counts the same errors");
        }
        self
    }
}

impl Drop for Generator {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
