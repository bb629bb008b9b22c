//! Commands from a pipe or a file, one per line.

use std::collections::BTreeSet;
use std::io;

use anyhow::{Context as _, Result, bail};
use carousel_protocol::text::{Quotes, find_odd_space};

use super::format::Form;
use super::input::Input;
use super::session::Session;
use super::{Line, monitor, show, show_answer, verdict, without_indent};
use crate::{Verdict, note};

/// Sends line after line and shows each reply; goes on after an error reply, and stops where a node is lost: what
/// comes after may build on what was lost. It also stops at a line of a transaction that it cannot send.
///
/// # Errors
/// One line, with the number of the line at which it stopped.
pub async fn run(mut session: Session, form: Form) -> Result<Verdict> {
    let mut worst = Verdict::Good;
    let mut input = Input::new(io::stdin());
    let mut doubts = BTreeSet::new();
    for number in 1_u64.. {
        let line;
        (line, input) = read(move || Ok((input.next_line()?, input))).await?;
        let Some(line) = line else { break };
        // Only a later word may be binary.
        if line.iter().take_while(|byte| !byte.is_ascii_whitespace()).any(|byte| *byte == 0) {
            bail!(
                "line {number}: the command's name contains NUL bytes, as UTF-32 and UTF-16 without a byte order mark do; \
                 this line and those after it were not sent. Save the file as UTF-8"
            );
        }
        let parsed = Line::read(&line);
        if parsed.is_ok()
            && let Some(doubt) = doubt(&line)
            && doubts.insert(doubt.clone())
        {
            note(format!("cluster-admin: line {number}: {doubt}. This is reported only once"));
        }
        let shown = match parsed {
            Ok(Line::Empty) => Ok(()),
            Ok(Line::Leave(_)) => break,
            Ok(Line::Help(text)) => show(text.as_bytes()),
            Ok(Line::Monitor(command)) => match monitor::run(&mut session, form, &command).await {
                Ok(Verdict::Good) => Ok(()),
                Ok(refused) => {
                    worst = refused;
                    Ok(())
                }
                Err(error) => bail!("line {number}: {error:#}; the lines after it were not sent"),
            },
            Ok(Line::Command(command)) => match session.ask(&command, |_| {}).await {
                Ok(answer) if command[0].eq_ignore_ascii_case(b"MULTI") && !session.is_queueing => {
                    let _ = show_answer(form, &command, &answer);
                    bail!("line {number}: no transaction has begun; the lines after it were not sent")
                }
                Ok(answer) => {
                    if verdict(&answer) != Verdict::Good {
                        worst = Verdict::Refused;
                    }
                    show_answer(form, &command, &answer)
                }
                Err(error) => bail!("line {number}: {error:#}; the lines after it were not sent"),
            },
            Err(error) if session.is_queueing => {
                bail!(
                    "line {number}: {error}. Its transaction was discarded, and the lines after it were not sent"
                )
            }
            Err(error) => {
                worst = Verdict::Refused;
                note(format!("cluster-admin: line {number}: {error}"));
                Ok(())
            }
        };
        if shown.is_err() {
            // Nobody reads what would come.
            return Ok(if session.is_queueing { Verdict::Refused } else { worst });
        }
    }
    if session.is_queueing {
        bail!("the input has ended inside a transaction, so nothing of that was executed. End it with EXEC");
    }
    Ok(worst)
}

/// Reads on another thread, so that the connection is served while the pipe is empty.
async fn read<T: Send + 'static>(read: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(read).await.context("reading panicked")?.context("cannot read standard input")
}

/// What an editor may have changed in a line's arguments. They are still sent unchanged, because a value may be any bytes.
fn doubt(line: &[u8]) -> Option<String> {
    if line.is_ascii() {
        return None;
    }
    match find_odd_space(without_indent(line), Quotes::Respect) {
        Some(space) => Some(format!("{space} outside quotes is sent as a part of its argument")),
        None => {
            std::str::from_utf8(line).is_err().then(|| "bytes that are not UTF-8 are sent unchanged".into())
        }
    }
}
