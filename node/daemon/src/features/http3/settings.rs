//! The settings with which the workers of this node start.

use std::net::SocketAddr;

use cygnet_config::model::{Member, NodeConfig};
use cygnet_ha::consensus::Security;
use cygnet_traffic::http3::steering::RELAY_PORT;
use cygnet_traffic::proxy::QuicSettings;
use openssl::error::ErrorStack;
use openssl::sha::sha256;

pub(crate) fn of(
    config: &NodeConfig,
    own: &Member,
    security: Option<&Security>,
) -> Result<QuicSettings, ErrorStack> {
    let mut relays: Vec<SocketAddr> = own.addresses().filter(|_| !config.standalone).collect();
    relays.iter_mut().for_each(|address| address.set_port(RELAY_PORT));
    Ok(QuicSettings { node: own.id, secret: Some(secret(config, security)?), relays, connections_max: None })
}

/// All processes of a node must derive the same secret, and if possible all nodes.
fn secret(config: &NodeConfig, security: Option<&Security>) -> Result<[u8; 32], ErrorStack> {
    let derive = |material: &[u8]| sha256(&[b"cygnet quic 1".as_slice(), material].concat());
    let Some(credentials) = security.map(Security::credentials) else {
        // Nodes with plain links share no secret.
        return Ok(derive(config.cluster.as_bytes()));
    };
    match credentials.signer {
        Some(authority) => authority.quic_secret(),
        None => Ok(derive(&credentials.key.private_key_to_der()?)),
    }
}
