//! Lifetimes of certificates, and when to warn of their expiry.

use std::sync::LazyLock;

use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::error::ErrorStack;
use openssl::x509::X509Ref;
use serde::{Deserialize, Serialize};

use super::needed::needed;

const DAY: i64 = 86_400;

/// Warn this many seconds before a certificate expires. Certificates of 90 days are usually renewed when a
/// third of that is left, so the renewal is a week late by then.
pub const SOON: i64 = 21 * DAY;

/// Alert this many seconds before a certificate expires: that leaves a weekend to renew it by hand.
pub const URGENT: i64 = 3 * DAY;

/// For a lifetime below nine weeks: warn when one part in this many is left.
const SOON_PART: i64 = 3;
/// For a short lifetime: alert when one part in this many is left.
const URGENT_PART: i64 = 10;

/// How close a certificate is to its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// More than [`SOON`] away.
    Good,
    /// Within [`SOON`].
    Soon,
    /// Within [`URGENT`].
    Urgent,
    /// The certificate has expired, and clients refuse it.
    Ended,
}

/// The time in which a certificate is valid, s since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// The first second.
    pub begins: i64,
    /// The last second.
    pub ends: i64,
}

impl Lifetime {
    /// The lifetime of a certificate, or of the member of its `chain` (issuer first) that expires before it,
    /// if clients need that member.
    ///
    /// # Errors
    /// The library cannot read a time.
    pub(super) fn of<'a>(
        certificate: &X509Ref,
        chain: impl IntoIterator<Item = &'a X509Ref>,
    ) -> Result<Self, ErrorStack> {
        let mut all = Self::of_one(certificate)?;
        for member in needed(certificate, chain.into_iter().collect())? {
            let life = Self::of_one(member)?;
            if life.ends < all.ends {
                all = life;
            }
        }
        Ok(all)
    }

    /// The lifetime of one certificate.
    pub(super) fn of_one(certificate: &X509Ref) -> Result<Self, ErrorStack> {
        Ok(Self { begins: unix(certificate.not_before())?, ends: unix(certificate.not_after())? })
    }

    /// The stage of expiry at `now`.
    #[must_use]
    pub fn stage(&self, now: i64) -> Stage {
        let (life, left) = (self.ends.saturating_sub(self.begins), self.ends.saturating_sub(now));
        match () {
            () if left < 0 => Stage::Ended,
            () if left <= URGENT.min(life / URGENT_PART) => Stage::Urgent,
            () if left <= SOON.min(life / SOON_PART) => Stage::Soon,
            () => Stage::Good,
        }
    }
}

pub(super) fn unix(time: &Asn1TimeRef) -> Result<i64, ErrorStack> {
    static EPOCH: LazyLock<Result<Asn1Time, ErrorStack>> = LazyLock::new(|| Asn1Time::from_unix(0));
    let since = EPOCH.as_ref().map_err(Clone::clone)?.diff(time)?;
    Ok(i64::from(since.days) * DAY + i64::from(since.secs))
}

#[cfg(test)]
mod tests {
    use super::super::tests::pki::{LEAF, Pki, Wish, issue, issue_for};
    use super::*;

    #[test]
    fn expiry_is_reported_three_weeks_and_again_three_days_before() {
        let year = Lifetime { begins: 0, ends: 365 * DAY };
        let stage = |left: i64| year.stage(year.ends - left);
        assert_eq!((stage(21 * DAY + 1), stage(21 * DAY)), (Stage::Good, Stage::Soon));
        assert_eq!((stage(3 * DAY + 1), stage(3 * DAY)), (Stage::Soon, Stage::Urgent));
        assert_eq!((stage(0), stage(-1)), (Stage::Urgent, Stage::Ended));
        assert!(Stage::Good < Stage::Soon && Stage::Urgent < Stage::Ended);
    }

    #[test]
    fn a_short_lived_certificate_is_not_reported_all_its_life() {
        let short = Lifetime { begins: 0, ends: 6 * DAY };
        assert_eq!(short.stage(3 * DAY), Stage::Good);
        assert_eq!(short.stage(4 * DAY), Stage::Soon);
        assert_eq!(short.stage(6 * DAY - 3600), Stage::Urgent);
        let absurd = Lifetime { begins: i64::MAX, ends: i64::MIN };
        assert_eq!(absurd.stage(0), Stage::Ended);
    }

    #[test]
    fn an_expired_cross_signed_root_is_ignored_but_an_intermediate_is_not() {
        let life = |from: i64, until: i64| Wish { life: (from * DAY, until * DAY), authority: true };
        let (old, new) = (issue("Old Root", None, life(-900, -90)), issue("New Root", None, life(-800, 900)));
        let cross = issue_for("New Root", &new.key, Some(&old), life(-800, -90));
        let between = issue("Between", Some(&new), life(-10, 300));
        let leaf = issue("a.test", Some(&between), LEAF).certificate;
        let ends = |chain: &[&X509Ref]| Lifetime::of(&leaf, chain.iter().copied()).unwrap().ends;
        let own = ends(&[]);
        assert_eq!(ends(&[&between.certificate, &cross.certificate]), own);
        // This one was valid when everything below it was signed, so clients may know its authority by no
        // other certificate.
        let early = issue_for("New Root", &new.key, Some(&old), life(-800, 9));
        assert!(ends(&[&between.certificate, &early.certificate]) < own);
        let ended = issue("Between", Some(&new), life(-300, -2));
        assert!(ends(&[&ended.certificate, &cross.certificate]) < own);
    }

    #[test]
    fn an_intermediate_certificate_may_expire_first() {
        let pki = Pki::new();
        let (leaf, day) = (pki.leaf("a.test").certificate, Asn1Time::days_from_now(30).unwrap());
        let alone = Lifetime::of(&leaf, []).unwrap();
        assert!((unix(&day).unwrap() - alone.ends).abs() < 60);
        assert_eq!(alone.ends - alone.begins, 31 * DAY);
        let short = super::super::tests::pki::short_lived();
        assert!(Lifetime::of(&leaf, [&*short]).unwrap().ends < alone.ends);
        assert_eq!(Lifetime::of(&short, [&*leaf]).unwrap(), Lifetime::of(&short, []).unwrap());
    }
}
