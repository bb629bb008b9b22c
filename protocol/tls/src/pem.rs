//! Reads certificates and keys from PEM files. An error is the text that follows the file's name, and quotes no content.

use std::ffi::{c_char, c_int, c_void};
use std::io::Read;
use std::path::Path;
use std::ptr::null_mut;
use std::sync::OnceLock;

use carousel_protocol::text;
use foreign_types::ForeignType;
use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::ssl::SslContextBuilder;
use openssl::x509::X509;
use openssl_sys as ffi;

use super::reason;

/// A longer file is a wrong path. A system's bundle of CAs has about 200 KiB.
const FILE_BYTES_MAX: u64 = 4 << 20;

unsafe extern "C" {
    /// Unlike the functions that the `openssl` crate wraps, it also reads `TRUSTED CERTIFICATE` and its trust settings.
    fn PEM_read_bio_X509_AUX(
        bio: *mut ffi::BIO,
        out: *mut *mut ffi::X509,
        password: ffi::pem_password_cb,
        data: *mut c_void,
    ) -> *mut ffi::X509;
}

/// Without a callback, OpenSSL would ask on the terminal.
extern "C" fn no_password(_: *mut c_char, _: c_int, _: c_int, _: *mut c_void) -> c_int {
    -1
}

/// The certificates of a file: at least one.
pub fn certificates(path: &Path) -> Result<Vec<X509>, String> {
    let pem = read(path)?;
    let mut found = Vec::new();
    openssl::init();
    // SAFETY: `pem` outlives the BIO, and `read` has bounded its length. Each certificate is new, and is owned by its `X509`.
    unsafe {
        let bio = ffi::BIO_new_mem_buf(pem.as_ptr().cast(), pem.len() as c_int);
        assert!(!bio.is_null(), "out of memory");
        loop {
            let certificate = PEM_read_bio_X509_AUX(bio, null_mut(), Some(no_password), null_mut());
            if certificate.is_null() {
                break;
            }
            found.push(X509::from_ptr(certificate));
        }
        ffi::BIO_free_all(bio);
    }
    let errors = ErrorStack::get();
    let is_at_end = errors.errors().last().is_some_and(|error| {
        (error.library_code(), error.reason_code()) == (ffi::ERR_LIB_PEM, ffi::PEM_R_NO_START_LINE)
    });
    match () {
        () if !is_at_end => Err("is not a complete PEM file".into()),
        () if found.is_empty() => Err(lacks("certificate", &pem)),
        () => Ok(found),
    }
}

/// The certificates in the files of a directory: at least one. Other files are skipped.
///
/// If `openssl rehash` has made links there, only these count, as for Redis.
pub fn certificates_in(dir: &Path) -> Result<Vec<X509>, String> {
    let entries = std::fs::read_dir(dir).map_err(|error| format!("cannot be read: {error}"))?;
    // Opening a pipe could block for ever.
    let paths = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
    let is_hash = |path: &std::path::PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()?.split_once('.'));
        name.is_some_and(|(hash, number)| {
            hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && number.parse::<u32>().is_ok()
        })
    };
    let (hashed, others): (Vec<_>, Vec<_>) = paths.partition(is_hash);
    let paths = if hashed.is_empty() { others } else { hashed }.into_iter();
    let found: Vec<_> = paths.filter_map(|path| certificates(&path).ok()).flatten().collect();
    if found.is_empty() { Err("has no file with a certificate in PEM format".into()) } else { Ok(found) }
}

/// The error for a file in which OpenSSL has not found `what`.
fn lacks(what: &str, pem: &[u8]) -> String {
    let error = format!("has no {what} in PEM format");
    if pem.contains(&0) {
        return format!("{error}: it contains NUL bytes, as DER and UTF-16 without a byte order mark do");
    }
    error
}

/// The private key in a file. `password` is empty if there is none, and `option` tells the user how to give one.
pub fn private_key(path: &Path, password: &[u8], option: &str) -> Result<PKey<Private>, String> {
    let mut is_encrypted = false;
    let pem = read(path)?;
    let key = PKey::private_key_from_pem_callback(&pem, |buffer| {
        is_encrypted = true;
        let len = password.len().min(buffer.len());
        buffer[..len].copy_from_slice(&password[..len]);
        Ok(len)
    });
    // The decoders that did not fit may have left errors, which the thread's next session would take for its own.
    drop(ErrorStack::get());
    key.map_err(|_| match () {
        () if !is_encrypted => lacks("private key", &pem),
        () if password.is_empty() => format!("is encrypted: give its password with {option}"),
        () => format!("cannot be decrypted with {option}"),
    })
}

/// Why a certificate and its key cannot be shown to others.
#[derive(Debug)]
pub enum Unusable {
    /// The key belongs to another certificate.
    OtherKey,
    /// OpenSSL's reason, such as a key that is too small.
    Refused(String),
}

/// Makes the sessions of `context` show this chain, which must not be empty. OpenSSL completes a single certificate with
/// the trusted CAs.
pub fn show(context: &mut SslContextBuilder, chain: &[X509], key: &PKey<Private>) -> Result<(), Unusable> {
    let refused = |errors| Unusable::Refused(reason(&errors));
    if !chain[0].public_key().map_err(refused)?.public_eq(key) {
        drop(ErrorStack::get());
        return Err(Unusable::OtherKey);
    }
    show_any_signature(context);
    context.set_certificate(&chain[0]).map_err(refused)?;
    chain[1..].iter().try_for_each(|issuer| context.add_extra_chain_cert(issuer.clone())).map_err(refused)?;
    context.set_private_key(key).map_err(refused)
}

/// Leaves it to the other side whether the digests of our own certificates are strong enough, as OpenSSL does from 3.6.5.
fn show_any_signature(context: &mut SslContextBuilder) {
    type Check = unsafe extern "C" fn(
        *const c_void,
        *const c_void,
        c_int,
        c_int,
        c_int,
        *mut c_void,
        *mut c_void,
    ) -> c_int;
    /// `SSL_SECOP_CA_MD`. The check of a peer's certificate has another number.
    const OWN_DIGEST: c_int = 18 | 6 << 16;
    static DEFAULT: OnceLock<Check> = OnceLock::new();
    unsafe extern "C" {
        fn SSL_CTX_get_security_callback(context: *const c_void) -> Check;
        fn SSL_CTX_set_security_callback(context: *mut c_void, check: Check);
    }
    unsafe extern "C" fn check(
        session: *const c_void,
        context: *const c_void,
        operation: c_int,
        bits: c_int,
        algorithm: c_int,
        other: *mut c_void,
        extra: *mut c_void,
    ) -> c_int {
        match DEFAULT.get() {
            _ if operation == OWN_DIGEST => 1,
            // SAFETY: these are the arguments that OpenSSL would have given its own function.
            Some(default) => unsafe { default(session, context, operation, bits, algorithm, other, extra) },
            None => 0,
        }
    }
    // SAFETY: the context is valid and borrowed mutably. It always has a callback, which at the first call is OpenSSL's own.
    unsafe {
        DEFAULT.get_or_init(|| SSL_CTX_get_security_callback(context.as_ptr().cast()));
        SSL_CTX_set_security_callback(context.as_ptr().cast(), check);
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot be read: {error}"))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("is longer than {FILE_BYTES_MAX} bytes: check the path"));
    }
    Ok(text::normalize(&bytes))
}
