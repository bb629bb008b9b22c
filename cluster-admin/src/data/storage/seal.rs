//! *Sealing* a stream: zstd, and then `age` if there are recipients. The standard tools of both can undo it.

use std::io::{self, BufReader, Read, Write};
use std::path::PathBuf;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;

/// The fastest usual level. Higher ones would make the processor the limit of a backup.
const LEVEL: i32 = 1;

/// The option that encrypts.
#[derive(Debug, Clone, Default, Args)]
pub struct Recipients {
    /// Encrypt to this public key of age, such as age1ql3z... Any one of several keys can restore
    #[arg(
        long = "encrypt-to",
        value_name = "KEY",
        env = "CAROUSEL_ENCRYPT_TO",
        hide_env_values = true,
        value_delimiter = ','
    )]
    keys: Vec<String>,
}

/// The option that decrypts.
#[derive(Debug, Args)]
pub struct IdentityArgs {
    /// A file with the secret key for --encrypt-to, as age-keygen writes it
    #[arg(long, value_name = "FILE", env = "CAROUSEL_IDENTITY", hide_env_values = true)]
    identity: Option<PathBuf>,
}

/// Secret keys. There may be none.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

/// Seals what is written to it.
pub struct Sealer<W: Write>(zstd::Encoder<'static, Encrypting<W>>);

enum Encrypting<W> {
    No(W),
    Yes(StreamWriter<W>),
}

#[expect(deprecated, reason = "age-keygen makes X25519 keys by default")]
fn parse_recipient(key: &str) -> Result<Box<dyn Recipient>> {
    if let Ok(key) = key.parse::<age::x25519::Recipient>() {
        return Ok(Box::new(key));
    }
    // The text may be a secret key, so it is not shown.
    let invalid = |_| {
        anyhow!(
            "--encrypt-to needs a public key of age, which begins with age1. `age-keygen -y FILE` prints it"
        )
    };
    Ok(Box::new(key.parse::<age::pq::Recipient>().map_err(invalid)?))
}

impl Recipients {
    /// The public keys.
    pub fn keys(&self) -> Vec<String> {
        self.keys.iter().map(|key| key.trim().to_owned()).collect()
    }

    /// Whether there is a key.
    pub fn encrypts(&self) -> bool {
        !self.keys.is_empty()
    }

    /// # Errors
    /// A key is invalid. An empty one is too, so that a variable which is not set leaves nothing unencrypted.
    pub fn check(&self) -> Result<()> {
        self.encryptor().map(drop)
    }

    fn encryptor(&self) -> Result<Option<Encryptor>> {
        let recipients: Vec<_> = self.keys().iter().map(|key| parse_recipient(key)).collect::<Result<_>>()?;
        let encryptor =
            self.encrypts().then(|| Encryptor::with_recipients(recipients.iter().map(AsRef::as_ref)));
        encryptor.transpose().context("cannot encrypt to these keys")
    }

    /// Begins a sealed stream.
    ///
    /// # Errors
    /// As [`Self::check`], or the output fails.
    pub fn seal<W: Write>(&self, out: W) -> Result<Sealer<W>> {
        let out = match self.encryptor()? {
            Some(encryptor) => Encrypting::Yes(encryptor.wrap_output(out)?),
            None => Encrypting::No(out),
        };
        Ok(Sealer(zstd::Encoder::new(out, LEVEL)?))
    }
}

impl IdentityArgs {
    /// # Errors
    /// The file cannot be read, or has no key.
    pub fn read(&self) -> Result<Identities> {
        let Some(path) = &self.identity else { return Ok(Identities::default()) };
        ensure!(
            !path.to_string_lossy().contains("AGE-SECRET-KEY-"),
            "--identity and CAROUSEL_IDENTITY take the name of a file, not the secret key itself"
        );
        let unreadable = || format!("cannot read the secret keys in {}", path.display());
        let text = carousel_protocol::text::decode(&std::fs::read(path).with_context(unreadable)?);
        let lines: Vec<_> = carousel_protocol::text::lines(&text).map(<[u8]>::trim_ascii).collect();
        let file = IdentityFile::from_buffer(&lines.join(&b'\n')[..]).with_context(unreadable)?;
        let keys = file.into_identities().with_context(unreadable)?;
        ensure!(!keys.is_empty(), "{} has no secret key", path.display());
        Ok(Identities(keys))
    }
}

impl Identities {
    /// Whether no key was given.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The content of a sealed stream. `name` is for errors.
    ///
    /// # Errors
    /// No key fits, or the stream is damaged.
    pub fn unseal(
        &self,
        sealed: impl Read + Send + 'static,
        is_encrypted: bool,
        name: &str,
    ) -> Result<Box<dyn Read + Send>> {
        if !is_encrypted {
            return Ok(Box::new(zstd::Decoder::new(sealed)?));
        }
        ensure!(!self.is_empty(), "{name} is encrypted: name the file of its secret key with --identity");
        let keys = self.0.iter().map(|key| key.as_ref() as &dyn Identity);
        match Decryptor::new_buffered(BufReader::new(sealed)).and_then(|decryptor| decryptor.decrypt(keys)) {
            Err(DecryptError::NoMatchingKeys) => {
                bail!("{name} is encrypted to another key than those of --identity")
            }
            plain => {
                Ok(Box::new(zstd::Decoder::new(plain.with_context(|| format!("cannot decrypt {name}"))?)?))
            }
        }
    }
}

impl<W: Write> Sealer<W> {
    /// Ends the stream.
    ///
    /// # Errors
    /// The output fails.
    pub fn finish(self) -> io::Result<W> {
        match self.0.finish()? {
            Encrypting::No(out) => Ok(out),
            Encrypting::Yes(writer) => writer.finish(),
        }
    }
}

impl<W: Write> Write for Sealer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    /// Only [`Self::finish`] makes the stream readable.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<W: Write> Write for Encrypting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::No(out) => out.write(bytes),
            Self::Yes(writer) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
