//! The temporary name under which a big collection is copied, until it is complete and gets its real name.

const MARK: &[u8] = b"\0copy";

/// A temporary name for a copy that will be called `destination`. Each `number` gives another one.
pub fn partial_copy_name(destination: &[u8], number: u32) -> Vec<u8> {
    [destination, MARK, &number.to_le_bytes()].concat()
}

/// The destination in a name of [`partial_copy_name`].
pub(super) fn destination_of(name: &[u8]) -> Option<&[u8]> {
    let (rest, _number) = name.split_last_chunk::<4>()?;
    rest.strip_suffix(MARK)
}
