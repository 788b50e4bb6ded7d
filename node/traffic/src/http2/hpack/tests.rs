//! The examples of RFC 7541 appendix C, and the edges of the tables.

use data_encoding::HEXLOWER;
use h2::Reason;

use super::*;

impl Mark for () {
    fn of(_: &[u8], _: &[u8]) {}
}

/// The fields of a block, one on each line.
fn decode(decoder: &mut Decoder<()>, block: &[u8]) -> Result<String, Reason> {
    let mut lines = Vec::new();
    decoder.decode(block, usize::MAX, &mut Vec::new(), |name, value, ()| {
        lines.push(format!("{}: {}", name.escape_ascii(), value.escape_ascii()));
    })?;
    Ok(lines.join("\n"))
}

fn hex(text: &str) -> Vec<u8> {
    HEXLOWER.decode(text.as_bytes()).unwrap()
}

/// Decodes consecutive blocks. Each has its fields, and the size of the table after it.
fn check(decoder: &mut Decoder<()>, blocks: &[&str], expected: &[(&str, usize)]) {
    for (block, (fields, size)) in blocks.iter().zip(expected) {
        assert_eq!(decode(decoder, &hex(block)).as_deref(), Ok(*fields));
        let sizes = (0xbe..0xff)
            .map_while(|index| decoder.decode(&[index], 999, &mut Vec::new(), |_, _, ()| {}).ok());
        assert_eq!(sizes.sum::<usize>(), *size, "{fields}");
    }
}

#[test]
fn the_integers_of_appendix_c1() {
    for (value, bits, bytes) in [(10, 5, &[10][..]), (1337, 5, &[31, 154, 10]), (42, 8, &[42])] {
        let mut written = Vec::new();
        encoder::integer(value, (0, bits), &mut written);
        assert_eq!((&*written, decoder::integer(&mut &*bytes, bits)), (bytes, Some(value)));
    }
}

#[test]
fn the_single_fields_of_appendix_c2() {
    for (block, expected) in [
        ("400a637573746f6d2d6b65790d637573746f6d2d686561646572", ("custom-key: custom-header", 55)),
        ("040c2f73616d706c652f70617468", (":path: /sample/path", 0)),
        ("100870617373776f726406736563726574", ("password: secret", 0)),
        ("82", (":method: GET", 0)),
    ] {
        check(&mut Decoder::new(), &[block], &[expected]);
    }
}

#[test]
fn the_requests_of_appendices_c3_and_c4() {
    let expected = [
        (":method: GET\n:scheme: http\n:path: /\n:authority: www.example.com", 57),
        (
            ":method: GET\n\
             :scheme: http\n\
             :path: /\n\
             :authority: www.example.com\n\
             cache-control: no-cache",
            110,
        ),
        (
            ":method: GET\n\
             :scheme: https\n\
             :path: /index.html\n\
             :authority: www.example.com\n\
             custom-key: custom-value",
            164,
        ),
    ];
    let plain = [
        "828684410f7777772e6578616d706c652e636f6d",
        "828684be58086e6f2d6361636865",
        "828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565",
    ];
    let huffman = [
        "828684418cf1e3c2e5f23a6ba0ab90f4ff",
        "828684be5886a8eb10649cbf",
        "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
    ];
    for blocks in [plain, huffman] {
        check(&mut Decoder::new(), &blocks, &expected);
    }
}

#[test]
fn the_responses_of_appendices_c5_and_c6() {
    let expected = [
        (
            ":status: 302\n\
             cache-control: private\n\
             date: Mon, 21 Oct 2013 20:13:21 GMT\n\
             location: https://www.example.com",
            222,
        ),
        (
            ":status: 307\n\
             cache-control: private\n\
             date: Mon, 21 Oct 2013 20:13:21 GMT\n\
             location: https://www.example.com",
            222,
        ),
        (
            ":status: 200\n\
             cache-control: private\n\
             date: Mon, 21 Oct 2013 20:13:22 GMT\n\
             location: https://www.example.com\n\
             content-encoding: gzip\n\
             set-cookie: foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1",
            215,
        ),
    ];
    let plain = [
        "4803333032580770726976617465611d4d6f6e2c203231204f637420323031332032303a31333a323120474d\
             546e1768747470733a2f2f7777772e6578616d706c652e636f6d",
        "4803333037c1c0bf",
        "88c1611d4d6f6e2c203231204f637420323031332032303a31333a323220474d54c05a04677a69707738666f\
             6f3d4153444a4b48514b425a584f5157454f50495541585157454f49553b206d61782d6167653d333630303b\
             2076657273696f6e3d31",
    ];
    let huffman = [
        "488264025885aec3771a4b6196d07abe941054d444a8200595040b8166e082a62d1bff6e919d29ad171863c7\
             8f0b97c8e9ae82ae43d3",
        "4883640effc1c0bf",
        "88c16196d07abe941054d444a8200595040b8166e084a62d1bffc05a839bd9ab77ad94e7821dd7f2e6c7b335\
             dfdfcd5b3960d5af27087f3672c1ab270fb5291f9587316065c003ed4ee5b1063d5007",
    ];
    for blocks in [plain, huffman] {
        let mut decoder = Decoder::new();
        // A table of 256 bytes.
        decode(&mut decoder, &hex("3fe101")).unwrap();
        check(&mut decoder, &blocks, &expected);
    }
}

/// nghttp2 1.4, 1.17 and 1.40.
#[test]
fn invalid_blocks_are_compression_errors() {
    for (block, fault) in [
        ("80", "index 0"),
        ("be", "an index beyond the table"),
        ("7e00", "a name beyond the table"),
        ("ff8080808000", "an endless integer"),
        ("047fffffff7f", "a string beyond the block"),
        ("04", "no value"),
        ("0484ffffffff", "EOS"),
        ("04821fff", "more than seven bits of padding"),
        ("048118", "padding with zeros"),
        ("3fe21f", "a table above the limit"),
        ("8220", "a size update after a field"),
    ] {
        assert_eq!(decode(&mut Decoder::new(), &hex(block)), Err(Reason::COMPRESSION_ERROR), "{fault}");
    }
}

/// h2 0.1.19.
#[test]
fn an_entry_may_evict_the_one_with_its_name_and_an_oversized_one_empties_the_table() {
    let blocks = ["3f044001610131", "7e0132", "be", "7e03333333"];
    check(&mut Decoder::new(), &blocks, &[("a: 1", 34), ("a: 2", 34), ("a: 2", 34), ("a: 333", 0)]);
}

fn encode(encoder: &mut Encoder, name: &str, value: &str) -> Vec<u8> {
    let mut block = Vec::new();
    encoder.begin(&mut block);
    encoder.field(name.as_bytes(), value.as_bytes(), &mut block);
    block
}

/// h2 0.2.4, 0.3.4 and 0.4.17, nghttp2 1.2.
#[test]
fn the_encoder_announces_the_smallest_and_the_last_size_of_its_table() {
    let mut encoder = Encoder::default();
    for (limits, block) in [
        (&[usize::MAX][..], "4001610162"),
        (&[4096], "be"),
        (&[0, 100, usize::MAX], "203fe11f4001610162"),
        (&[0], "200001610162"),
        (&[], "0001610162"),
    ] {
        limits.iter().for_each(|limit| encoder.limit_table(*limit));
        assert_eq!(encode(&mut encoder, "A", "b"), hex(block), "{limits:?}");
    }
}

/// h2 0.4.21.
#[test]
fn cookies_are_never_indexed() {
    let mut encoder = Encoder::default();
    (0..2).for_each(|_| assert_eq!(encode(&mut encoder, "Set-Cookie", "a"), hex("1f280161")));
}

#[test]
fn the_tables_stay_equal_after_their_offsets_have_wrapped() {
    let (mut encoder, mut decoder) = (Encoder::default(), Decoder::new());
    for number in (0..2000).flat_map(|number| [number + 3, number]) {
        let value = format!("{number:099}");
        assert_eq!(decode(&mut decoder, &encode(&mut encoder, "X", &value)), Ok(format!("x: {value}")));
    }
}
