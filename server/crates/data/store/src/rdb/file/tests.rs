use std::io::{BufReader, Cursor};

use super::super::tests::{parts, samples, sealed_as};
use super::*;

/// The records as text, read through a buffer of `capacity` bytes.
fn records(file: &[u8], capacity: usize) -> Result<Vec<String>, FileError> {
    let mut reader = FileReader::new(BufReader::with_capacity(capacity, file))?;
    let mut records = Vec::new();
    while let Some(record) = reader.next_record()? {
        records.push(match record {
            Record::Aux { name, value } => format!("{} = {}", name.escape_ascii(), value.escape_ascii()),
            Record::Library(code) => format!("library {}", code.escape_ascii()),
            Record::Unsupported { key, type_name, .. } => format!("{} is {type_name}", key.escape_ascii()),
            Record::Key(entry) => {
                let mut payload = Vec::new();
                entry.payload(&mut payload);
                let parts = parts(&payload).unwrap_or_default();
                if let Some(string) = entry.string() {
                    assert_eq!(parts, [string.escape_ascii().to_string()]);
                }
                describe(entry.database, entry.key, entry.expires_at_ms, &parts)
            }
        });
    }
    Ok(records)
}

fn describe(database: u64, key: &[u8], expiry: Option<u64>, parts: &[String]) -> String {
    format!("{database} {} {expiry:?} {}", key.escape_ascii(), parts.join(", "))
}

/// A file with every sample, `rounds` times, and the text of its records.
fn sample_file(rounds: usize) -> (Vec<u8>, Vec<String>) {
    let mut writer = FileWriter::new(Cursor::new(Vec::new())).unwrap();
    writer.aux(b"bits", b"64").unwrap();
    writer.library(b"code").unwrap();
    let mut expected = vec!["bits = 64".to_owned(), "library code".to_owned()];
    let samples = samples();
    for (number, sample) in (0u64..).zip(samples.iter().cycle().take(rounds * samples.len())) {
        let key = number.to_string();
        let expiry = (number % 3 == 0).then_some(number + 1);
        writer.key(number % 4 / 2, key.as_bytes(), expiry, &sample.payload).unwrap();
        expected.push(describe(number % 4 / 2, key.as_bytes(), expiry, &parts(&sample.payload).unwrap()));
    }
    (writer.finish().unwrap().0.into_inner(), expected)
}

/// A file of these records, without a checksum.
fn file(header: &str, records: &[&[u8]]) -> Vec<u8> {
    [header.as_bytes(), &records.concat(), &[0xff], &[0; 8]].concat()
}

#[test]
fn what_is_written_is_read_whatever_the_size_of_the_reads() {
    let (file, expected) = sample_file(40);
    assert!(file.len() > 64 << 10, "the buffers of both sides are reused");
    for capacity in [1, 7, 4096] {
        assert_eq!(records(&file, capacity).unwrap(), expected);
    }
    let (summed, sum) = file.split_last_chunk().unwrap();
    assert_eq!(super::super::checksum(summed), u64::from_le_bytes(*sum));
}

#[test]
fn the_header_has_the_latest_version_of_the_values() {
    let mut writer = FileWriter::new(Cursor::new(Vec::new())).unwrap();
    writer.key(0, b"a", None, &sealed_as(b"\0\x01v", 12)).unwrap();
    assert!(writer.key(0, b"b", None, &sealed_as(b"\0\x01v", 12)[2..]).is_err());
    let (out, version) = writer.finish().unwrap();
    assert_eq!((version, &out.get_ref()[..9]), (12, &b"REDIS0012"[..]));
    assert_eq!(records(out.get_ref(), 64).unwrap(), ["0 a None v"]);
}

#[test]
fn the_reader_stops_at_the_end_of_the_file() {
    let bytes = [&sample_file(1).0[..], b"rest"].concat();
    let mut reader = FileReader::new(&bytes[..]).unwrap();
    while reader.next_record().unwrap().is_some() {}
    assert!(reader.next_record().unwrap().is_none());
    assert_eq!(reader.offset(), bytes.len() as u64 - 4);
    assert_eq!(reader.into_inner(), b"rest");
}

#[test]
fn a_truncated_or_changed_file_is_refused() {
    let (mut file, _) = sample_file(1);
    let read = |file: &[u8]| {
        let mut reader = FileReader::new(file)?;
        while reader.next_record()?.is_some() {}
        Ok::<_, FileError>(())
    };
    for len in 5..file.len() {
        let error = read(&file[..len]).unwrap_err();
        assert!(matches!(error.fault, FileFault::Truncated) && error.offset == len as u64, "{len}: {error}");
    }
    for at in 0..file.len() {
        file[at] ^= 0x10;
        assert!(read(&file).is_err(), "byte {at}");
        file[at] ^= 0x10;
    }
}

#[test]
fn hints_and_module_data_are_skipped_and_an_expiry_applies_to_one_key() {
    let module_id = [0x81, 0xbd, 0xe7, 0x2d, 0xa2, 0xbb, 0x1e, 0xb4, 0];
    let file = file(
        "REDIS0014",
        &[
            &[247],
            &module_id,
            &[2, 2, 5, 1, b'x', 0],
            &[254, 3, 251, 1, 1, 244, 9, 1, 1],
            &[253, 2, 0, 0, 0, 248, 5, 249, 9, 243, 1, b'n', b'a', b'm', b'e', 2, 7, 0, 0, 1, b'a', 1, b'v'],
            &[252, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, b'b', 0xc0, 7],
            &[252, 9, 0, 0, 0, 0, 0, 0, 0, 7, 1, b'c'],
            &module_id,
            &[0],
            &[0, 1, b'd', 0],
        ],
    );
    let expected = ["3 a Some(2000) v", "3 b Some(1) 7", "c is vectorset (module)", "3 d None "];
    assert_eq!(records(&file, 64).unwrap(), expected);
}

#[test]
fn hashes_get_the_names_of_their_templates() {
    let template = [242, 9, 2, 1, b'a', 1, b'b'];
    let packed = [30, 1, b'p', 13, 13, 0, 0, 0, 3, 0, 9, 1, 1, 1, 2, 1, 0xff];
    let plain = [32, 1, b'q', 9, 1, b'x', 1, b'y'];
    let read = records(&file("REDIS0015", &[&template, &packed, &plain]), 64).unwrap();
    assert_eq!(read, ["0 p None a = 1, b = 2", "0 q None a = x, b = y"]);
    for hash in [&packed[..], &plain] {
        assert!(records(&file("REDIS0015", &[hash]), 64).unwrap_err().to_string().contains("template"));
    }
}

#[test]
fn errors_name_the_offset_the_key_and_the_cause() {
    let error = |file: &[u8]| records(file, 64).unwrap_err().to_string();
    assert_eq!(
        error(&file("VALKEY081", &[&[23, 1, b'k', 0]])),
        "at offset 12, in key 'k': type 23 is unknown in RDB version 81: the data is damaged, or from a newer server"
    );
    assert!(error(&file("VALKEY080", &[&[243]])).contains("importing slots"));
    assert_eq!(error(b""), "at offset 0: not an RDB file: it is empty");
    assert!(error(b"\x1f\x8b\x08").contains("gzip"));
    assert!(error(b"*2\r\n$6\r\nSELECT\r\n").contains("append-only"));
}

#[test]
fn a_type_of_another_product_is_called_unknown_and_not_damaged() {
    let numbers =
        [(30, "Dragonfly"), (31, "Dragonfly"), (32, "Dragonfly"), (64, "KeyDB"), (202, "Dragonfly")];
    for (kind, product) in numbers {
        let error = records(&file("REDIS0009", &[&[kind, 1, b'k', 2, 9]]), 64).unwrap_err().to_string();
        assert!(
            error.contains(&format!("type {kind} is unknown in RDB version 9: {product} uses")),
            "{error}"
        );
        assert!(!error.contains("damaged"), "{error}");
    }
    // The length that follows this opcode would announce a key longer than the file.
    let error = records(&file("REDIS0012", &[&[121, 0x7f, 0xff]]), 64).unwrap_err().to_string();
    assert!(error.starts_with("at offset 10: type 121 is unknown in RDB version 12: Redis Enterprise"));
}

fn aux(name: &str, value: &str) -> Vec<u8> {
    [&[250, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

fn member_expiry(member: &str, time_ms: &str) -> Vec<u8> {
    [aux("keydb-subexpire-key", member), aux("keydb-subexpire-when", time_ms)].concat()
}

#[test]
fn the_member_expiries_of_keydb_belong_to_the_key_before_them() {
    let file = file(
        "REDIS0009",
        &[
            b"\x04\x01h\x03\x01a\x01x\x01b\x01y\x01c\x01z",
            &member_expiry("a", "5000"),
            &member_expiry("c", "soon"),
            &member_expiry("deleted", "4000"),
            &aux("mvcc-tstamp", "7"),
            b"\x02\x01s\x01\x01a",
            &member_expiry("a", "5000"),
            b"\x00\x01k\x01v",
        ],
    );
    let expected = ["0 h None a = x, b = y, c = z", "mvcc-tstamp = 7", "0 s None a", "0 k None v"];
    assert_eq!(records(&file, 1).unwrap(), expected);

    let mut reader = FileReader::new(&file[..]).unwrap();
    let mut left_out = Vec::new();
    let mut kept = Vec::new();
    while let Some(record) = reader.next_record().unwrap() {
        let Record::Key(entry) = record else { continue };
        let mut payload = Vec::new();
        entry.payload(&mut payload);
        left_out.push(entry.member_expiries.map(|members| members.apply_to(&mut payload)));
        let loaded = crate::rdb::load(&payload, &mut |part| {
            if let crate::rdb::Part::ExpiringField(field, _, time_ms) = part {
                kept.push((field.to_vec(), time_ms));
            }
            Ok(())
        });
        loaded.unwrap();
    }
    assert_eq!(left_out, [Some(1), Some(1), None]);
    assert_eq!(kept, [(b"a".to_vec(), 5000)]);
}
