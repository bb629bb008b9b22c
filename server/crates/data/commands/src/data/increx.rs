//! `INCREX`: a counter with bounds and an expiry.

use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::{Decimal, parse_i64};

use super::exec::{Exec, Outcome, integer};
use super::expiry::{ExpiryOption, positive_time};
use super::long_double::LongDouble;
use crate::error::CommandError;
use crate::keyspace::tables::KeyAt;

const BOUNDS_CROSS: CommandError = CommandError::Argument("LBOUND can't be greater than UBOUND");

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

/// No option may be repeated.
#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    /// Whether a result beyond a bound becomes that bound. If not, it changes nothing.
    saturates: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    expiry: ExpiryOption<'a>,
    /// `ENX`
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(argv: Argv<'a>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut words = argv.skip(2).iter();
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let mut value = || words.next().ok_or(CommandError::Syntax);
            let has_expiry = options.expiry != ExpiryOption::Unsaid;
            if is("BYINT") && options.increment.is_none() {
                let amount = whole(value()?, "Increment is not an integer or out of range")?;
                options.increment = Some(Increment::Integer(amount));
            } else if is("BYFLOAT") && options.increment.is_none() {
                let amount = float(value()?, "Increment is not a valid float")?;
                if !amount.is_finite() {
                    return Err(CommandError::Argument("BYFLOAT increment cannot be Infinity"));
                }
                options.increment = Some(Increment::Float(amount));
            } else if is("LBOUND") && options.lower.is_none() {
                options.lower = Some(value()?);
            } else if is("UBOUND") && options.upper.is_none() {
                options.upper = Some(value()?);
            } else if is("SATURATE") && !options.saturates {
                options.saturates = true;
            } else if is("ENX") && !options.keeps_expiry && options.expiry != ExpiryOption::Persist {
                options.keeps_expiry = true;
            } else if is("PERSIST") && !has_expiry && !options.keeps_expiry {
                options.expiry = ExpiryOption::Persist;
            } else if let Some((unit, base)) = ExpiryOption::timed(word).filter(|_| !has_expiry) {
                options.expiry = ExpiryOption::At(unit, base, value()?);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    /// The time that the options name, if any.
    fn expire_at_ms(&self, now_ms: u64) -> Result<Option<u64>, CommandError> {
        match self.expiry {
            ExpiryOption::At(unit, base, text) => positive_time("INCREX", unit, base, text, now_ms).map(Some),
            _ if self.keeps_expiry => Err(CommandError::Argument("ENX flag requires an expiration")),
            _ => Ok(None),
        }
    }

    /// Writes the new value of a key that had the expiry `before`. `named` is that of the options.
    fn write(
        &self,
        exec: &mut Exec<'_>,
        (at, key): (KeyAt, &[u8]),
        value: &[u8],
        [before, named]: [Option<u64>; 2],
    ) {
        let keeps = self.expiry == ExpiryOption::Unsaid || self.keeps_expiry && before.is_some();
        if !keeps && named.is_some_and(|at_ms| at_ms <= exec.now.unix_ms) {
            exec.tables.remove(at, key, exec.effects);
            return;
        }
        exec.set(at, key, value, before);
        if !keeps && (before, named) != (None, None) {
            exec.tables.set_expire(at, key, named, exec.effects);
        }
    }
}

/// `INCREX key [BYINT amount | BYFLOAT amount] [SATURATE] [LBOUND bound] [UBOUND bound]
/// [EX s | PX ms | EXAT unix-s | PXAT unix-ms | PERSIST] [ENX]`
///
/// Replies with the value and with what was added to it.
pub(super) fn increx(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let options = Options::parse(argv)?;
    let place = exec.first_key(argv);
    // The expiry is an effect of its own, which names the key again.
    exec.room.reserve(place.1.len())?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(amount) => add_integer(exec, place, &options, amount),
        Increment::Float(amount) => add_float(exec, place, &options, amount),
    }
}

fn add_integer(
    exec: &mut Exec<'_>,
    (at, key): (KeyAt, &[u8]),
    options: &Options<'_>,
    amount: i64,
) -> Outcome {
    let lower =
        options.lower.map_or(Ok(i64::MIN), |text| whole(text, "LBOUND is not an integer or out of range"))?;
    let upper =
        options.upper.map_or(Ok(i64::MAX), |text| whole(text, "UBOUND is not an integer or out of range"))?;
    if lower > upper {
        return Err(BOUNDS_CROSS);
    }
    let named = options.expire_at_ms(exec.now.unix_ms)?;
    let (old, before) = match exec.find(at, key) {
        Some(entry) => (integer(&entry.string().ok_or(CommandError::WrongType)?)?, entry.expire_at_ms()),
        None => (0, None),
    };
    let mut new = old.saturating_add(amount).clamp(lower, upper);
    if old.checked_add(amount) == Some(new) || options.saturates {
        new.checked_sub(old).ok_or(CommandError::Argument("applied increment would overflow"))?;
        options.write(exec, (at, key), &Decimal::new(new), [before, named]);
    } else {
        new = old;
    }
    exec.reply.array(2);
    exec.reply.integer(new);
    exec.reply.integer(new - old);
    Ok(())
}

fn add_float(
    exec: &mut Exec<'_>,
    (at, key): (KeyAt, &[u8]),
    options: &Options<'_>,
    amount: LongDouble,
) -> Outcome {
    let lower = options
        .lower
        .map_or(Ok(LongDouble::MAX.negated()), |text| float(text, "LBOUND is not a valid float"))?;
    let upper =
        options.upper.map_or(Ok(LongDouble::MAX), |text| float(text, "UBOUND is not a valid float"))?;
    if upper.is_below(lower) {
        return Err(BOUNDS_CROSS);
    }
    let named = options.expire_at_ms(exec.now.unix_ms)?;
    let (old, before) = match exec.find(at, key) {
        Some(entry) => {
            let text = entry.string().ok_or(CommandError::WrongType)?;
            (LongDouble::parse(&text).ok_or(CommandError::NotAFloat)?, entry.expire_at_ms())
        }
        None => (LongDouble::ZERO, None),
    };
    if !old.is_finite() {
        return Err(CommandError::Argument("value cannot be Infinity"));
    }
    let sum = old.add(amount);
    let passed = if sum.is_below(lower) { Some(lower) } else { Some(upper).filter(|_| upper.is_below(sum)) };
    let is_applied = passed.is_none() || options.saturates;
    let new = if is_applied { passed.unwrap_or(sum) } else { old };
    let text = new.to_text().ok_or(CommandError::NotFinite)?;
    let added = new.add(old.negated()).to_text().ok_or(CommandError::NotFinite)?;
    if is_applied {
        options.write(exec, (at, key), text.as_bytes(), [before, named]);
    }
    exec.reply.array(2);
    exec.reply.double_as(&text);
    exec.reply.double_as(&added);
    Ok(())
}

fn whole(text: &[u8], error: &'static str) -> Result<i64, CommandError> {
    parse_i64(text).ok_or(CommandError::Argument(error))
}

fn float(text: &[u8], error: &'static str) -> Result<LongDouble, CommandError> {
    LongDouble::parse(text).ok_or(CommandError::Argument(error))
}
