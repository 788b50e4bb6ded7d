//! Finds rules that do more than they seem to: they divert requests, redirect to any host, or serve a secret.
//!
//! Example requests are made from the conditions of the rules, and tried on the real matchers. So each finding is true,
//! but those that need a list file, or an unusual match of a regular expression, are missed.

mod examples;
mod order;
mod redirects;
pub(crate) mod served;

use std::cell::LazyCell;

use cygnet_config::finding::{Finding, Kind};
use cygnet_config::model::{Rule, Service};

use super::Resources;
use examples::Site;

/// How many pairs of rules of one service are tried, so that a large file cannot delay its own change.
const PAIRS_TRIED: usize = 1024;

/// All findings for the rules of a service. With only the first, a known mistake would hide a new one.
pub(crate) fn find(service: &Service, resources: &mut impl Resources) -> Vec<Finding> {
    let rules = &service.rules;
    // Most services have no suspect rule, and need no matchers.
    let site = LazyCell::new(|| Site::new(service, resources));
    let overlaps = overlaps(rules, || &site).into_iter().map(|(_, finding)| finding);
    let redirects = (0..rules.len())
        .filter(|rule| redirects::may_be_open(&rules[*rule]))
        .filter_map(|rule| redirects::open_redirect(&site, rule));
    overlaps.chain(redirects).collect()
}

/// The positions of each rule and a later one for which a file is refused, because the first takes requests of the second.
pub(crate) fn undeclared_exceptions(
    service: &Service,
    resources: &mut impl Resources,
) -> Vec<(usize, usize)> {
    let site = LazyCell::new(|| Site::new(service, resources));
    let found = overlaps(&service.rules, || &site).into_iter();
    found.filter(|(_, finding)| finding.kind != Kind::Fact).map(|(pair, _)| pair).collect()
}

fn overlaps<'s>(rules: &[Rule], site: impl Fn() -> &'s Site<'s>) -> Vec<((usize, usize), Finding)> {
    let positions =
        |has: fn(&Rule) -> bool| (0..rules.len()).filter(|at| has(&rules[*at])).collect::<Vec<_>>();
    let all = positions(|_| true);
    let limits = positions(order::has_only_rate);
    let modifiers = positions(order::only_modifies);
    let skipped_rates = pairs(&all, &limits, |rule, rate| order::may_skip_rate(&rules[rule], &rules[rate]))
        .filter_map(|(rule, rate)| Some(((rule, rate), order::skipped_rate(site(), rule, rate)?)));
    let diversions =
        pairs(&modifiers, &all, |rule, route| order::may_divert(rules, &rules[rule], &rules[route]))
            .filter_map(|(rule, route)| Some(((rule, route), order::diversion(site(), rule, route)?)));
    skipped_rates.chain(diversions).collect()
}

/// The suspect pairs of one of `firsts` and a later one of `seconds`.
fn pairs(
    firsts: &[usize],
    seconds: &[usize],
    is_suspect: impl Fn(usize, usize) -> bool,
) -> impl Iterator<Item = (usize, usize)> {
    let all = seconds.iter().flat_map(move |&second| {
        firsts.iter().take_while(move |first| **first < second).map(move |&first| (first, second))
    });
    all.filter(move |(first, second)| is_suspect(*first, *second)).take(PAIRS_TRIED)
}
