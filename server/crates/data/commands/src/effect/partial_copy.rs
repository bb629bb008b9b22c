//! The temporary name under which a big collection is copied, until it is complete and gets its real name.

use carousel_protocol::Database;

const MARK: &[u8] = b"\0copy";
/// The first byte of the name of a partial copy in the reserved database.
const KIND: u8 = b'c';

/// A temporary name for a copy that will be called `destination`. Each `number` gives another one.
pub fn partial_copy_name(destination: &[u8], number: u32) -> Vec<u8> {
    [destination, MARK, &number.to_le_bytes()].concat()
}

/// The destination in a name of [`partial_copy_name`].
pub(super) fn destination_of(name: &[u8]) -> Option<&[u8]> {
    let (rest, _number) = name.split_last_chunk::<4>()?;
    rest.strip_suffix(MARK)
}

/// The name in the reserved database under which a transaction across nodes builds `destination` of `database`.
pub fn reserved_copy_name(database: Database, destination: &[u8], number: u32) -> Vec<u8> {
    [&[KIND][..], &database.get().to_be_bytes(), &partial_copy_name(destination, number)].concat()
}

/// The database and the [`partial_copy_name`] in a name of [`reserved_copy_name`]. `None` for other reserved names.
pub(crate) fn parse_reserved_copy(name: &[u8]) -> Option<(Database, &[u8])> {
    let (&[KIND, high, low], rest) = name.split_first_chunk()? else { return None };
    Some((Database::new(u16::from_be_bytes([high, low]))?, rest))
}
