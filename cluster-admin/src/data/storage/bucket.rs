//! Objects of S3, Google Cloud Storage and Azure, through `object_store`. Their requests run on threads of their own.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{fmt, io};

use anyhow::{Context as _, Result, bail};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    BackoffConfig, Error, GetOptions, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode,
    RetryConfig,
};
use tokio::runtime::Runtime;

use super::http::Connector;
use super::signing::OpenSsl;
use super::{Listed, Listing};

/// How long the first request is repeated, and each later one.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(180);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Objects are written and read in parts of at least this size.
const PART_BYTES: usize = 8 << 20;
const PARTS_IN_FLIGHT: usize = 3;
/// The parts of an object of the expected size. S3 allows five times as many.
const PARTS_EXPECTED_MAX: u64 = 2000;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let built = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    built.expect("the process has started such a runtime before")
});

/// A request has failed.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Failure {
    text: String,
    /// The server has not answered, or was busy.
    may_pass: bool,
}

/// Whether an error comes from an outage of a bucket, so that trying again may help.
pub fn is_outage(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let inner = cause.downcast_ref::<io::Error>().and_then(|error| error.get_ref()?.downcast_ref());
        inner.or(cause.downcast_ref::<Failure>()).is_some_and(|failure| failure.may_pass)
    })
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let is_refusal = |status| error.to_string().contains(&format!("status code: {status}"));
        let may_pass = matches!(error, Error::Generic { .. }) && !(400..=404).any(is_refusal);
        Self { text: without_secrets(&error.to_string()), may_pass }
    }
}

/// Only the code and the message of a refusal, because its other fields quote the request with its token. A query may have a signature.
fn without_secrets(text: &str) -> String {
    let field = |name: &str| text.split_once(&format!("<{name}>"))?.1.split(['<', '\n']).next();
    if let Some(code) = field("Code") {
        return [code].into_iter().chain(field("Message")).collect::<Vec<_>>().join(": ");
    }
    let words = text.split_whitespace().map(|word| word.split('?').next().unwrap_or_default());
    words.collect::<Vec<_>>().join(" ")
}

/// The name of an object, or a prefix of names.
#[derive(Clone)]
pub struct Object {
    store: Arc<dyn ObjectStore>,
    /// The scheme and the bucket.
    root: String,
    path: Path,
}

/// A request that is under way.
struct Pending<T>(Receiver<object_store::Result<T>>);

impl<T: Send + 'static> Pending<T> {
    fn start(request: impl Future<Output = object_store::Result<T>> + Send + 'static) -> Self {
        let (done, result) = channel();
        RUNTIME.spawn(async move { drop(done.send(request.await)) });
        Self(result)
    }

    fn wait(self) -> object_store::Result<T> {
        self.0.recv().expect("a request does not panic")
    }
}

fn store_of(root: &str, patience: Duration) -> object_store::Result<Arc<dyn ObjectStore>> {
    let backoff = BackoffConfig { max_backoff: PAUSE_MAX, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: patience };
    macro_rules! build {
        ($builder:ty) => {{
            let builder = <$builder>::from_env().with_url(root).with_retry(retry);
            Arc::new(builder.with_http_connector(Connector).with_crypto_provider(Arc::new(OpenSsl)).build()?)
        }};
    }
    Ok(match root.split(':').next() {
        Some("gs") => build!(GoogleCloudStorageBuilder),
        Some("az") => build!(MicrosoftAzureBuilder),
        _ => build!(AmazonS3Builder),
    })
}

impl Object {
    /// Fails soon if the server does not answer at all.
    pub(super) fn connect(url: &str) -> Result<Self> {
        let Some((scheme @ ("s3" | "gs" | "az"), rest)) = url.split_once("://") else {
            bail!(
                "the URL of a bucket begins with s3://, gs:// or az://. For a folder of such a name, begin with ./"
            );
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        // A secret key may have a slash, so that only the colon before it is in `bucket`.
        if bucket.contains(['@', ':']) || path.contains('?') {
            bail!(
                "the URL of a bucket has only its name and a path. Give the keys and the endpoint in environment variables"
            );
        }
        let root = format!("{scheme}://{bucket}");
        let unusable = || format!("cannot use {url}");
        let path = Path::parse(path).with_context(unusable)?;
        let with_patience = |patience| {
            let store = store_of(&root, patience).map_err(Failure::from).with_context(unusable)?;
            anyhow::Ok(Self { store, root: root.clone(), path: path.clone() })
        };
        let probe = with_patience(FIRST_PATIENCE)?.join("manifest.json");
        match probe.head().map_err(Failure::from) {
            Err(failure) if failure.may_pass => Err(failure).with_context(unusable),
            // A refusal of this request has no body, so the next one says more.
            _ => with_patience(PATIENCE),
        }
    }

    pub(super) fn join(&self, name: &str) -> Self {
        Self { path: self.path.clone().join(name), ..self.clone() }
    }

    pub(super) fn strip_name(&self, name: &str) -> Option<Self> {
        let path = self.path.parent().filter(|_| self.path.filename() == Some(name))?;
        Some(Self { path, ..self.clone() })
    }

    fn request<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &self,
        send: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> Pending<T> {
        Pending::start(send(self.store.clone(), self.path.clone()))
    }

    fn head(&self) -> object_store::Result<ObjectMeta> {
        self.request(|store, path| async move { store.head(&path).await }).wait()
    }

    pub(super) fn list(&self) -> Result<Listing> {
        let listed = self.request(|store, path| async move { store.list_with_delimiter(Some(&path)).await });
        let listed = listed.wait().map_err(Failure::from)?;
        let name_of = |path: &Path| path.filename().unwrap_or_default().to_owned();
        let files = listed.objects.iter().filter(|object| object.location != self.path).map(|object| {
            let written_ms = object.last_modified.timestamp_millis() as u64;
            (name_of(&object.location), Listed { bytes: object.size, written_ms })
        });
        Ok(Listing { files: files.collect(), folders: listed.common_prefixes.iter().map(name_of).collect() })
    }

    pub(super) fn read(&self) -> Result<Option<Vec<u8>>> {
        match self.request(|store, path| async move { store.get(&path).await?.bytes().await }).wait() {
            Err(Error::NotFound { .. }) => Ok(None),
            content => Ok(Some(content.map_err(Failure::from)?.into())),
        }
    }

    pub(super) fn download(&self, out: &mut impl io::Write) -> Result<()> {
        let found = self.head().map_err(Failure::from)?;
        let mut parts = (0..found.size).step_by(PART_BYTES).map(|start| {
            let range = start..found.size.min(start + PART_BYTES as u64);
            let options = GetOptions {
                if_match: found.e_tag.clone(),
                range: Some(range.into()),
                ..GetOptions::default()
            };
            self.request(|store, path| async move { store.get_opts(&path, options).await?.bytes().await })
        });
        let mut in_flight: VecDeque<_> = parts.by_ref().take(PARTS_IN_FLIGHT).collect();
        while let Some(part) = in_flight.pop_front() {
            out.write_all(&part.wait().map_err(Failure::from)?)
                .context("cannot write a temporary file in TMPDIR")?;
            in_flight.extend(parts.next());
        }
        Ok(())
    }

    /// Returns false if the name is taken.
    pub(super) fn write_new(&self, content: &[u8]) -> Result<bool> {
        match self.put(content.to_vec(), PutMode::Create) {
            Err(Error::AlreadyExists { .. }) => Ok(false),
            written => Ok(written.map(|()| true).map_err(Failure::from)?),
        }
    }

    fn put(&self, content: Vec<u8>, mode: PutMode) -> object_store::Result<()> {
        self.request(|store, path| async move { store.put_opts(&path, content.into(), mode.into()).await })
            .wait()
            .map(drop)
    }

    pub(super) fn delete(&self) -> Result<()> {
        match self.request(|store, path| async move { store.delete(&path).await }).wait() {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted.map_err(Failure::from)?),
        }
    }

    pub(super) fn upload(&self, expected_bytes: u64) -> Upload {
        let part_bytes = PART_BYTES.max((expected_bytes / PARTS_EXPECTED_MAX) as usize);
        Upload {
            object: self.clone(),
            part_bytes,
            part: Vec::new(),
            bytes: 0,
            multipart: None,
            in_flight: VecDeque::new(),
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_root() { self.root.fmt(f) } else { write!(f, "{}/{}", self.root, self.path) }
    }
}

/// An object that is being written.
pub struct Upload {
    object: Object,
    /// Some servers need all parts but the last to have the same size.
    part_bytes: usize,
    part: Vec<u8>,
    bytes: u64,
    /// `None` until the first part is full.
    multipart: Option<Box<dyn MultipartUpload>>,
    in_flight: VecDeque<Pending<()>>,
}

impl Upload {
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes {
            self.send_part().map_err(|error| io::Error::other(Failure::from(error)))?;
        }
        let taken = bytes.len().min(self.part_bytes - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        self.bytes += taken as u64;
        Ok(taken)
    }

    fn send_part(&mut self) -> object_store::Result<()> {
        if self.in_flight.len() == PARTS_IN_FLIGHT {
            self.in_flight.pop_front().map(Pending::wait).transpose()?;
        }
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(
                self.object.request(|store, path| async move { store.put_multipart(&path).await }).wait()?,
            ),
        };
        let part = std::mem::replace(&mut self.part, Vec::with_capacity(self.part_bytes));
        self.in_flight.push_back(Pending::start(multipart.put_part(part.into())));
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<()> {
        self.complete().map_err(Failure::from).with_context(|| format!("cannot write {}", self.object))
    }

    fn complete(&mut self) -> object_store::Result<()> {
        if self.multipart.is_none() {
            return self.object.put(std::mem::take(&mut self.part), PutMode::Overwrite);
        }
        self.send_part()?;
        self.in_flight.drain(..).try_for_each(Pending::wait)?;
        let mut multipart = self.multipart.take().expect("a part was sent");
        let completed = Pending::start(async move { multipart.complete().await }).wait();
        // A request is repeated if its reply was lost, and then finds no upload.
        let has_its_size = || self.object.head().is_ok_and(|found| found.size == self.bytes);
        match completed {
            Err(Error::NotFound { .. }) if has_its_size() => Ok(()),
            completed => completed.map(drop),
        }
    }
}

impl Drop for Upload {
    /// The parts of an unfinished upload are not listed, but cost money.
    fn drop(&mut self) {
        if let Some(mut multipart) = self.multipart.take() {
            let _ = Pending::start(async move { multipart.abort().await }).0.recv_timeout(FIRST_PATIENCE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_shows_neither_a_token_nor_a_signature() {
        let refusal = "403: <Error><Code>SignatureDoesNotMatch</Code><Message>Check your key.</Message>\
                       <CanonicalRequest>x-amz-security-token:hidden</CanonicalRequest></Error>";
        assert_eq!(without_secrets(refusal), "SignatureDoesNotMatch: Check your key.");
        assert_eq!(
            without_secrets("GET https://host/name?sig=hidden has failed"),
            "GET https://host/name has failed"
        );
    }
}
