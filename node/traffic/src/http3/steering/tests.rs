use std::net::SocketAddr;

use quinn_proto::ConnectionIdGenerator;

use super::*;

const OWN: Owner = Owner { node: 1, process: 7, worker: 0 };

fn keys(secret: u8) -> Keys {
    Keys::derive(&[secret; 32])
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

#[test]
fn only_the_same_cluster_reads_the_owner_of_an_id() {
    let owner = Owner { node: 513, process: u32::MAX - 1, worker: 258 };
    let mut writer = IdWriter::new(&keys(1), owner).unwrap();
    let (first, second) = (writer.generate_cid(), writer.generate_cid());
    assert_ne!(first, second);
    let read = |secret, header: &[u8], id: &[u8]| {
        IdReader::new(&keys(secret)).unwrap().owner(&[header, id].concat())
    };
    assert_eq!(read(1, &[0x40], &first), Some(owner));
    assert_eq!(read(1, &[0xc0, 0, 0, 0, 1, 16], &second), Some(owner));
    assert_eq!(read(2, &[0x40], &first), None);
    assert_eq!(read(1, &[0x40], &first[..15]), None);
}

#[test]
fn a_message_with_any_change_is_dropped() {
    let (client, local) = (address("198.51.100.7:4000"), address("[2001:db8::1]:443"));
    let envelopes =
        [Kind::Relayed, Kind::Outbound].map(|kind| Envelope { kind, client, local, datagram: b"packet" });
    let mut message = Vec::new();
    envelopes.iter().for_each(|envelope| envelope.write(&mut message));
    keys(1).sealer.seal(&mut message, 0);
    assert_eq!(keys(1).sealer.open(&message).collect::<Vec<_>>(), envelopes);
    assert_eq!(keys(2).sealer.open(&message).count(), 0);
    for position in 0..message.len() {
        let mut changed = message.clone();
        changed[position] ^= 1;
        assert_eq!(
            keys(1).sealer.open(&changed).count() + keys(1).sealer.open(&message[..position]).count(),
            0
        );
    }
}

/// Processes of different versions exchange packets.
#[test]
fn the_formats_stay() {
    let id = IdWriter::new(&keys(1), OWN).unwrap().generate_cid();
    let (client, local) = (address("198.51.100.7:4000"), address("192.0.2.100:443"));
    let mut message = Vec::new();
    Envelope { kind: Kind::Relayed, client, local, datagram: &id }.write(&mut message);
    keys(1).sealer.seal(&mut message, 0);
    let expected = concat!(
        "0100000000000000000000ffffc63364070fa000000000000000000000ffffc000026401bb0010",
        "729297eed8dbf6272708f0857113bc0d",
        "073afedabdbf12bab6694fea3a4cca8f"
    );
    assert_eq!(data_encoding::HEXLOWER.encode(&message), expected);
}

#[test]
fn a_packet_goes_to_its_owner_and_is_reset_only_if_that_is_gone() {
    let relay = address("10.1.0.2:7303");
    let peer = |id, is_gone| Peer { id, addresses: vec![relay], is_gone };
    let routes = Routes { peers: vec![peer(2, false), peer(3, true)], holders: Vec::new() };
    let (old, on) = (Owner { process: 6, ..OWN }, |node| Owner { node, ..OWN });
    for (owner, is_relayed, routes, hop) in [
        (OWN, true, None, Hop::Here),
        (old, false, None, Hop::Worker(old)),
        (on(2), false, Some(&routes), Hop::Node(relay)),
        (on(2), true, Some(&routes), Hop::Drop),
        (on(2), false, None, Hop::Drop),
        (on(3), false, Some(&routes), Hop::Here),
        (on(4), false, Some(&routes), Hop::Here),
    ] {
        assert_eq!(next_hop(owner, OWN, is_relayed, routes), hop, "{owner:?}");
    }
}
