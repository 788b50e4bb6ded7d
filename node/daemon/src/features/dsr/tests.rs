use super::*;

fn vip(role: Role) -> VipView {
    VipView { role, ..crate::tests::fake::vip() }
}

fn word(entry: &Entry) -> &str {
    match entry {
        Entry::Serves(..) => "serves",
        Entry::Waits(reason) | Entry::Fails(reason) => reason,
    }
}

#[test]
fn only_the_holder_of_the_virtual_address_serves() {
    let www = DsrBinding::Vip("www".to_owned());
    let at =
        |views: &[VipView]| serving_interface(&www, views, || false).map_err(|entry| word(&entry).to_owned());
    assert_eq!(at(&[vip(Role::Active)]), Ok("eth0".to_owned()));
    for role in [Role::Standby, Role::Down] {
        assert!(at(&[vip(role)]).unwrap_err().contains("this node is not it"), "{role:?}");
    }
    assert!(at(&[]).unwrap_err().contains("not set up"));
}

#[test]
fn an_interface_binding_serves_only_on_a_single_node() {
    let eth1 = DsrBinding::Interface("eth1".to_owned());
    assert_eq!(serving_interface(&eth1, &[], || true).map_err(|_| ()), Ok("eth1".to_owned()));
    let refused = serving_interface(&eth1, &[], || false).unwrap_err();
    assert!(matches!(&refused, Entry::Fails(problem) if problem.contains("name a vip")), "{refused:?}");
}
