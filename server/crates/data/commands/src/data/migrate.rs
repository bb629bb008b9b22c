//! Parses the arguments of `MIGRATE`. The server executes it, in `execute::migrate`.

use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::Argv;

use super::exec::integer;
use crate::error::CommandError;

/// How long the other server may take for each answer where nothing is said, as in Redis.
const TIMEOUT_MS_DEFAULT: u64 = 1000;

/// More than anybody waits, and few enough for every clock: a year.
const TIMEOUT_MS_MAX: u64 = 365 * 24 * 60 * 60 * 1000;

/// `MIGRATE host port key|"" destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password]
/// [KEYS key ...]`
pub struct Migration {
    /// Name or address of the other server.
    pub host: Vec<u8>,
    /// Its port; 0, where nobody listens, for what is none.
    pub port: u16,
    /// The database that the keys go to. Whether there is one the other server knows.
    pub database: i64,
    /// How long it may take for each answer.
    pub timeout_ms: u64,
    /// The keys stay here as well.
    pub copies: bool,
    /// They take the place of what has their names there.
    pub replaces: bool,
    /// The arguments of `AUTH`, if it is to be said.
    pub login: Vec<Vec<u8>>,
    /// The keys.
    pub keys: Vec<Vec<u8>>,
}

impl Migration {
    /// Reads a request.
    ///
    /// # Errors
    /// It makes no sense.
    pub fn parse(argv: Argv<'_>) -> Result<Self, CommandError> {
        let mut copies = false;
        let mut replaces = false;
        let mut login = Vec::new();
        let mut next = 6;
        while next < argv.len() {
            let is = |name: &str| argv.get(next).eq_ignore_ascii_case(name.as_bytes());
            let secrets = match () {
                () if is("COPY") => {
                    copies = true;
                    0
                }
                () if is("REPLACE") => {
                    replaces = true;
                    0
                }
                () if is("AUTH") => 1,
                () if is("AUTH2") => 2,
                () if is("KEYS") && !argv.get(3).is_empty() => {
                    return Err(CommandError::Argument(
                        "When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                () if is("KEYS") => break,
                () => return Err(CommandError::Syntax),
            };
            if secrets > 0 {
                if next + secrets >= argv.len() {
                    return Err(CommandError::Syntax);
                }
                login = (1..=secrets).map(|behind| argv.get(next + behind).to_vec()).collect();
            }
            next += 1 + secrets;
        }
        let timeout_ms = match integer(argv.get(5))? {
            ..=0 => TIMEOUT_MS_DEFAULT,
            ms => ms.unsigned_abs().min(TIMEOUT_MS_MAX),
        };
        let port = std::str::from_utf8(argv.get(2)).ok().and_then(|port| port.parse().ok());
        let keys = CommandId::Migrate.spec().key_indices(argv);
        Ok(Self {
            host: argv.get(1).to_vec(),
            port: port.unwrap_or(0),
            database: integer(argv.get(4))?,
            timeout_ms,
            copies,
            replaces,
            login,
            keys: keys.map(|index| argv.get(index).to_vec()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn parse(line: &str) -> Result<Migration, String> {
        let (buf, ranges) = crate::data::tests::joined(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
        Migration::parse(Argv::new(&buf, &ranges)).map_err(|error| error.to_string())
    }

    fn texts(words: &[Vec<u8>]) -> Vec<&str> {
        words.iter().map(|word| std::str::from_utf8(word).unwrap()).collect()
    }

    #[test]
    fn options_come_in_any_order_and_keys_last() {
        let one = parse("MIGRATE host 6379 k 3 0").unwrap();
        assert_eq!((one.port, one.database, one.timeout_ms), (6379, 3, 1000));
        assert!(!one.copies && !one.replaces && one.login.is_empty());
        assert_eq!(texts(&one.keys), ["k"]);
        let many = parse("MIGRATE host x  0 70 auth2 copy keys replace COPY KEYS a copy").unwrap();
        assert_eq!((many.port, many.timeout_ms), (0, 70));
        assert!(many.copies && many.replaces);
        assert_eq!((texts(&many.login), texts(&many.keys)), (vec!["copy", "keys"], vec!["a", "copy"]));
        assert!(parse("MIGRATE host 1  0 1 KEYS").unwrap().keys.is_empty());
        assert_eq!(texts(&parse("MIGRATE host 1  0 1").unwrap().keys), [""], "a key like any other");
    }

    #[test]
    fn what_makes_no_sense_is_refused_in_the_words_of_redis() {
        let fault = |line: &str| parse(line).err().unwrap();
        let integer = "ERR value is not an integer or out of range";
        assert_eq!(fault("MIGRATE host 1 k 0 x"), integer);
        assert_eq!(fault("MIGRATE host 1 k x 1"), integer);
        for options in ["NEVER", "AUTH", "AUTH2 user", "COPY AUTH2"] {
            assert_eq!(fault(&format!("MIGRATE host 1 k 0 1 {options}")), "ERR syntax error", "{options}");
        }
        assert!(fault("MIGRATE host 1 k 0 1 KEYS a").starts_with("ERR When using MIGRATE KEYS option"));
    }
}
