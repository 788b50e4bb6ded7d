//! The invariants after any sequence of inputs.

use super::*;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Input {
    AdvertInterface(AdvertInterface),
    Presence([Presence; 2]),
    Ready(bool),
    Advert(u8),
    Timeout,
    Heir(bool),
    Take,
    Orphaned(bool),
    Stop,
}

fn input() -> impl Strategy<Value = Input> {
    let link = prop_oneof![4 => Just(Link::Up), 1 => Just(Link::Down), 1 => Just(Link::Missing)];
    let interface = (link, any::<bool>()).prop_map(|(link, has_source)| {
        Input::AdvertInterface(AdvertInterface {
            link,
            source: has_source.then_some(OWN),
            socket_error: None,
        })
    });
    let presence = || prop_oneof![Just(ABSENT), Just(OURS), Just(FOREIGN)];
    prop_oneof![
        2 => interface,
        1 => [presence(), presence()].prop_map(Input::Presence),
        1 => prop::bool::weighted(0.8).prop_map(Input::Ready),
        3 => any::<u8>().prop_map(Input::Advert),
        8 => Just(Input::Timeout),
        1 => any::<bool>().prop_map(Input::Heir),
        1 => Just(Input::Take),
        1 => any::<bool>().prop_map(Input::Orphaned),
        1 => Just(Input::Stop),
    ]
}

/// Feeds an input to the holder, and returns its actions.
fn given(holder: &mut Holder, now: &mut Time, input: Input, kernel: &mut [Presence; 2]) -> Vec<Action> {
    match input {
        Input::AdvertInterface(interface) => {
            if interface.link == Link::Missing {
                *kernel = [ABSENT; 2];
            }
            holder.set_interface(*now, interface)
        }
        Input::Presence(presences) => {
            *kernel = presences;
            holder.presence_seen(*now, &presences)
        }
        Input::Ready(ready) => holder.ready(*now, ready, "test"),
        Input::Advert(priority) => holder.advert(*now, PEER, &advert(priority)),
        Input::Stop => holder.stop(*now, "bye"),
        Input::Heir(set) => {
            let _ = holder.set_new_holder(set.then_some(PEER));
            Vec::new()
        }
        Input::Take => holder.take(*now, PEER).unwrap_or_default(),
        Input::Orphaned(at_once) => holder.holder_gone(*now, PEER, at_once, Reason::Died(PEER)),
        Input::Timeout => {
            *now = holder.poll_timeout().map_or(*now, |due| due.max(*now));
            holder.timeout(*now)
        }
    }
}

proptest! {
    /// For any inputs and failures: a node that is not Active sends only a resignation or a loser's final advert, an
    /// Active node has the address, and at rest no other role keeps one of ours.
    #[test]
    fn the_address_and_the_adverts_follow_the_role(
        steps in prop::collection::vec(
            (0u64..5_000, input(), [prop::bool::weighted(0.8), prop::bool::weighted(0.8)]),
            1..80,
        ),
    ) {
        let addresses = vec![VIP, OTHER];
        let mut holder =
            Holder::new(Time::ZERO, VipSettings { addresses, ..settings(Mode::Hold) }, 7);
        let (mut now, mut kernel) = (Time::ZERO, [ABSENT; 2]);
        let at = |address| usize::from(address == OTHER);
        for (wait_ms, input, works) in steps {
            now = now + Duration::from_millis(wait_ms);
            let (was, lingered) = (holder.role(), holder.lingers());
            let mut queue = given(&mut holder, &mut now, input, &mut kernel);
            let mut steps = 0;
            while !queue.is_empty() {
                steps += 1;
                prop_assert!(steps < 50, "the actions never end");
                match queue.remove(0) {
                    Action::AddAddress(address) => {
                        let (kernel, works) = (&mut kernel[at(address)], works[at(address)]);
                        let answer = if works { Ok(!kernel.exact) } else { Err("no".to_owned()) };
                        if works { *kernel = OURS; }
                        queue.extend(holder.added(now, address, answer));
                    }
                    Action::RemoveAddress(address) => {
                        let (kernel, works) = (&mut kernel[at(address)], works[at(address)]);
                        let answer = if works { Ok(kernel.exact) } else { Err("no".to_owned()) };
                        if works { *kernel = ABSENT; }
                        queue.extend(holder.removed(now, address, answer));
                    }
                    Action::SendAdvert(advert) => {
                        let active = holder.role() == Role::Active && kernel.iter().all(|one| one.exact);
                        let final_advert = was == Role::Active || (lingered && !holder.is_ours());
                        prop_assert!(active || priority_of(&advert) == 0 || final_advert);
                    }
                    Action::Announce => prop_assert_eq!(holder.role(), Role::Active),
                    Action::Event { .. } => {}
                }
            }
            prop_assert!(holder.adding.is_none());
            if holder.role() == Role::Active {
                let all = kernel.iter().all(|one| one.exact);
                prop_assert!(all || holder.lacks_address() || holder.election.listens().is_some());
            } else if holder.is_ours() {
                prop_assert!(holder.lingers() || holder.addresses.retries_all_removals(), "an address of ours is forgotten");
            }
        }
    }
}
