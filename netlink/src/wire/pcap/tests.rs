use proptest::prelude::*;

use super::*;

const MAGIC_MICROSECONDS: u32 = 0xa1b2_c3d4;
const MAGIC_NANOSECONDS: u32 = 0xa1b2_3c4d;
const LINK_TYPE_ETHERNET: u32 = 1;
const PCAP: &[u8] = include_bytes!("../../../fixtures/captures/vrrp3-100ms-crash.pcap");
/// The same capture after `editcap -F pcapng`.
const PCAPNG: &[u8] = include_bytes!("../../../fixtures/vrrp3-100ms-crash.pcapng");

#[derive(Clone, Copy, Debug)]
struct Format {
    big_endian: bool,
    nanoseconds: bool,
}

/// Writes a capture: the counterpart of the reader, for its tests only.
fn write(format: Format, records: &[(u32, u32, Vec<u8>)]) -> Vec<u8> {
    let number = |value: u32| if format.big_endian { value.to_be_bytes() } else { value.to_le_bytes() };
    let half = |value: u16| if format.big_endian { value.to_be_bytes() } else { value.to_le_bytes() };
    let magic = if format.nanoseconds { MAGIC_NANOSECONDS } else { MAGIC_MICROSECONDS };
    let mut file = Vec::new();
    file.extend(number(magic));
    file.extend(half(2));
    file.extend(half(4));
    for value in [0, 0, 262_144, LINK_TYPE_ETHERNET] {
        file.extend(number(value));
    }
    for (seconds, fraction, bytes) in records {
        for value in [*seconds, *fraction, bytes.len() as u32, bytes.len() as u32 + 1] {
            file.extend(number(value));
        }
        file.extend(bytes);
    }
    file
}

const LITTLE: Format = Format { big_endian: false, nanoseconds: false };

#[test]
fn a_recorded_capture_reads_to_its_end() {
    let records: Vec<Record<'_>> = Reader::new(PCAP).unwrap().map(|record| record.unwrap()).collect();
    assert_eq!(records.len(), 65);
    assert_eq!(records[0].bytes.len(), 46);
    let span_us = (records[64].time_ns - records[0].time_ns) / 1000;
    assert_eq!(span_us / 1000, 5_122);
}

#[test]
fn other_files_are_refused_with_the_reason() {
    assert_eq!(Reader::new(&[]).err(), Some(Error::Truncated(0)));
    let file = write(LITTLE, &[]);
    assert_eq!(Reader::new(&file[..23]).err(), Some(Error::Truncated(23)));
    let mut pcapng = file.clone();
    pcapng[..4].copy_from_slice(&[0x0a, 0x0d, 0x0d, 0x0a]);
    assert_eq!(Reader::new(&pcapng).err(), Some(Error::Record(0)));
    assert_eq!(Reader::new(&[7; 24]).err(), Some(Error::Magic(0x0707_0707)));
    let mut version = file.clone();
    version[4] = 3;
    assert_eq!(Reader::new(&version).err(), Some(Error::Version(3)));
    let mut cooked = file;
    cooked[20] = 113;
    assert_eq!(Reader::new(&cooked).err(), Some(Error::LinkType(113)));
}

#[test]
fn damaged_record_ends_the_reading_with_its_position() {
    let file = write(LITTLE, &[(1, 2, vec![7; 10]), (1, 3, vec![8; 10])]);
    let second = 24 + 16 + 10;
    let outcome: Vec<_> = Reader::new(&file[..file.len() - 1]).unwrap().collect();
    assert!(outcome[0].is_ok());
    assert_eq!(outcome[1..], [Err(Error::Truncated(second))]);
    for (at, value) in [(second + 4, 0xff), (second + 11, 0xff)] {
        let mut damaged = file.clone();
        damaged[at..at + 1].fill(value);
        damaged[second + 6] = if at == second + 4 { 0x10 } else { 0 };
        let outcome: Vec<_> = Reader::new(&damaged).unwrap().collect();
        assert_eq!(outcome[1..], [Err(Error::Record(second))], "byte {at}");
    }
}

fn read_all(file: &[u8]) -> Result<Vec<Record<'_>>, Error> {
    Reader::new(file)?.collect()
}

#[test]
fn pcapng_has_the_same_records_as_pcap() {
    assert_eq!(read_all(PCAPNG).unwrap(), read_all(PCAP).unwrap());
}

#[test]
fn unusable_pcapng_is_refused_with_the_reason() {
    let after =
        |block: usize| block + usize::from(u16::from_le_bytes([PCAPNG[block + 4], PCAPNG[block + 5]]));
    let interface = after(0);
    let packet = after(interface);
    assert_eq!(read_all(&PCAPNG[..packet + 30]), Err(Error::Truncated(packet)));
    for (field, at, value, error) in [
        ("link type", interface + 8, 113, Error::LinkType(113)),
        ("block type", packet, 3, Error::NoTime(packet)),
        ("length", packet + 7, 1, Error::Record(packet)),
        ("interface", packet + 8, 1, Error::Record(packet)),
        ("time", packet + 15, 1, Error::Record(packet)),
    ] {
        let mut file = PCAPNG.to_vec();
        file.resize(2 * BLOCK_MAX, 0);
        file[at] = value;
        assert_eq!(read_all(&file), Err(error), "{field}");
    }
}

#[test]
fn no_damaged_byte_makes_the_reader_of_pcapng_panic() {
    let start = &PCAPNG[..400];
    for at in 0..start.len() {
        for value in 0..=u8::MAX {
            let mut file = start.to_vec();
            file[at] = value;
            let _ = read_all(&file);
        }
    }
}

proptest! {
    #[test]
    fn capture_round_trips(
        big_endian: bool,
        nanoseconds: bool,
        records in proptest::collection::vec(
            (any::<u32>(), 0u32..1_000_000, proptest::collection::vec(any::<u8>(), 0..80)), 0..8,
        ),
    ) {
        let file = write(Format { big_endian, nanoseconds }, &records);
        let read: Vec<Record<'_>> = Reader::new(&file).unwrap().map(|record| record.unwrap()).collect();
        prop_assert_eq!(read.len(), records.len());
        let unit = if nanoseconds { 1 } else { 1000 };
        for (read, (seconds, fraction, bytes)) in read.iter().zip(&records) {
            prop_assert_eq!(read.bytes, &bytes[..]);
            prop_assert_eq!(read.time_ns, u64::from(*seconds) * NANOS_PER_SECOND + u64::from(*fraction) * unit);
            prop_assert_eq!(read.original_length as usize, bytes.len() + 1);
        }
    }
}
