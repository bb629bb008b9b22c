//! The payload of FUNCTION DUMP and FUNCTION RESTORE.
//!
//! ```text
//! (0xf5 | source code as a string)* | version u16 LE | CRC-64 of all before (u64 LE)
//! ```

use super::read::Reader;
use super::{FOOTER_BYTES, LoadError, Part, Seal, checksum, save_part};

/// Precedes each library.
const LIBRARY: u8 = 0xf5;

/// The payload for the libraries with these sources.
pub fn save<'a>(sources: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for source in sources {
        payload.push(LIBRARY);
        save_part(Part::Element(source), &mut payload);
    }
    let mut seal = Seal::new();
    seal.add(&payload);
    payload.extend_from_slice(&seal.end());
    payload
}

/// The sources in a payload. Every version is accepted, because all write a library in the same way.
///
/// # Errors
/// If the checksum is wrong, or the payload holds anything but libraries.
pub fn load(payload: &[u8]) -> Result<Vec<Vec<u8>>, LoadError> {
    load_within(payload, usize::MAX)
}

/// As [`load`], for a payload whose compressed strings may expand to `inflated_bytes_max` in total.
///
/// # Errors
/// Also [`LoadError::TooLong`], before the string that exceeds the limit is expanded.
pub fn load_within(payload: &[u8], inflated_bytes_max: usize) -> Result<Vec<Vec<u8>>, LoadError> {
    let (body, _) = payload.split_last_chunk::<FOOTER_BYTES>().ok_or(LoadError::VersionOrChecksum)?;
    let (summed, sum) = payload.split_last_chunk().expect("the footer ends with the checksum");
    if checksum(summed) != u64::from_le_bytes(*sum) {
        return Err(LoadError::VersionOrChecksum);
    }
    let mut reader = Reader::inflating_up_to(body, inflated_bytes_max);
    let mut sources = Vec::new();
    while !reader.is_at_end() {
        if reader.byte()? != LIBRARY {
            return Err(LoadError::Format);
        }
        sources.push(reader.string()?.as_bytes().to_vec());
    }
    Ok(sources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_come_back_and_damage_is_noticed() {
        let sources = [b"#!lua name=a\n".to_vec(), vec![b'-'; 20_000]];
        let mut payload = save(sources.iter().map(Vec::as_slice));
        assert_eq!(load(&payload).unwrap(), sources);
        assert!(load(&save([])).unwrap().is_empty());
        assert!(load(&payload[..5]).is_err());
        payload[3] ^= 1;
        assert!(matches!(load(&payload), Err(LoadError::VersionOrChecksum)));
    }
}
