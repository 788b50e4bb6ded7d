//! Finds the certificates of a chain that clients need. Some old chains end with a root that is cross-signed
//! by another authority, whose certificate has expired. Clients know the same root as a self-signed one, and
//! ignore the cross-signed one.

use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::{X509Ref, X509StoreContext};

use super::expiry::Lifetime;

/// The members of `chain`, ordered from the issuer of `certificate` upwards, that clients need to accept it.
pub(super) fn needed<'a>(
    certificate: &X509Ref,
    mut chain: Vec<&'a X509Ref>,
) -> Result<Vec<&'a X509Ref>, ErrorStack> {
    let own = Lifetime::of_one(certificate)?;
    let lives = chain.iter().map(|member| Lifetime::of_one(member)).collect::<Result<Vec<_>, _>>()?;
    if lives.iter().all(|life| life.ends >= own.ends) {
        return Ok(chain);
    }
    if let Some(path) = known_to_all(certificate, &chain)? {
        chain.retain(|member| path.contains(&member.to_der().unwrap_or_default()));
        return Ok(chain);
    }
    // A private authority. If it still signed after one of its certificates had expired, it has a newer one.
    let mut newest = own.begins;
    for (index, life) in lives.iter().enumerate() {
        if index > 0 && life.ends < newest {
            chain.truncate(index);
            break;
        }
        newest = newest.max(life.begins);
    }
    Ok(chain)
}

/// The path from `certificate` to an authority that the system trusts, as most clients do; `None` if there is
/// none now.
fn known_to_all(certificate: &X509Ref, chain: &[&X509Ref]) -> Result<Option<Vec<Vec<u8>>>, ErrorStack> {
    let store = super::parsed::system_authorities()?;
    let mut others = Stack::new()?;
    for member in chain {
        others.push((*member).to_owned())?;
    }
    X509StoreContext::new()?.init(&store, certificate, &others, |context| {
        if !context.verify_cert()? {
            return Ok(None);
        }
        context.chain().into_iter().flatten().map(X509Ref::to_der).collect::<Result<_, _>>().map(Some)
    })
}
