//! EVAL on a shard, as dispatch runs it: the real engine, inside one transaction.

use std::ops::ControlFlow;

use carousel_commands::Now;
use carousel_protocol::command_table::lookup;
use carousel_protocol::resp::{Argv, Version};
use carousel_script::{Engine, Host, LogLevel, Options, Script};
use carousel_shard::{CommitWait, Refusal, Request, Shard};

/// Runs `EVAL script 2 key key argument...`, whose keys are of the request's slot.
pub fn eval(
    shard: &mut Shard,
    now: Now,
    request: Request<'_>,
    out: &mut Vec<u8>,
) -> Result<CommitWait, Refusal> {
    let (argv, script) = (request.argv, Script::new(request.argv.get(1)).expect("a valid script"));
    let run = |shard: &mut Shard| {
        let keys = [argv.get(3), argv.get(4)];
        let args = argv.skip(5).iter().collect::<Vec<_>>();
        let mut host = ShardHost { shard, now, request };
        Engine::new(Options::default()).eval(&script, keys, args, request.version, &mut host, out)
    };
    let (_, waits) = shard.transact(now, (&[request.slot], false), true, |_| Ok(()), run)?;
    Ok(waits.first().copied().unwrap_or(CommitWait::None))
}

struct ShardHost<'a> {
    shard: &'a mut Shard,
    now: Now,
    /// That of the script.
    request: Request<'a>,
}

impl Host for ShardHost<'_> {
    fn call(&mut self, argv: Argv<'_>, version: Version, out: &mut Vec<u8>) {
        let spec = lookup(argv.get(0)).expect("a known command");
        let request = Request { spec, argv, version, ..self.request };
        self.shard
            .execute(self.now, request, out, |_| Ok(()))
            .expect("an admitted script is not refused halfway");
    }

    fn poll(&mut self) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    fn log(&mut self, _: LogLevel, _: &str) {}
}
