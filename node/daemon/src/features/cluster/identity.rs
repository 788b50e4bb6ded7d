//! The identity of this node, from its file and from what `cygnet cluster init` or `join` have stored in its
//! state directory.

use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use cygnet_config::model::{Member, NodeConfig};
use cygnet_ha::consensus::credentials::{Credentials, IdentityFile};
use cygnet_ha::consensus::{Begin, Security};
use cygnet_ha::state::{MemberRecord, Standing};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

/// Adds the members from the state directory to the node's file.
///
/// # Errors
/// The node is in no cluster yet, or the two contradict each other.
pub(crate) fn complete(config: NodeConfig) -> anyhow::Result<NodeConfig> {
    let directory = config.state_dir.display();
    let identity =
        IdentityFile::load(&config.state_dir).map_err(|error| explain_denied(&config, error.into()))?;
    let Some(identity) = identity else {
        if config.insecure {
            return Ok(config);
        }
        bail!(
            "this node is in no cluster yet ({directory} knows none); on the first node run `cygnet cluster init`, on \
             the others `cygnet cluster join ADDRESS --token TOKEN`, and start it again"
        );
    };
    if identity.secure == config.insecure {
        bail!(
            "{directory} belongs to a cluster with{} encrypted links, and the node's file says otherwise; correct \
             `insecure` there, or clear the directory to start over",
            if identity.secure { "" } else { "out" }
        );
    }
    if (&identity.cluster, &identity.name) != (&config.cluster, &config.name) {
        bail!(
            "{directory} is that of {} in the cluster {}, and the node's file says {} in {}; correct the file, or \
             clear the directory to start over",
            identity.name,
            identity.cluster,
            config.name,
            config.cluster
        );
    }
    if config.insecure {
        return Ok(config);
    }
    with_members(config, &identity)
}

/// Adds the remedy to an error, if its cause is that this user may not write the state directory.
pub(crate) fn explain_denied(config: &NodeConfig, error: anyhow::Error) -> anyhow::Error {
    let access = |path| accessat(CWD, path, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS);
    let nearest = config.state_dir.ancestors().map(access).find(|result| *result != Err(Errno::NOENT));
    if nearest != Some(Err(Errno::ACCESS)) || config.standalone {
        return error;
    }
    let directory = config.state_dir.display();
    anyhow!(
        "this user may not write {directory}; set `state_dir` in the node file to a directory of this user, or serve a \
         cluster file without a node file: `cygnet run FILE`"
    )
}

/// The node's own file says where this node listens; the other nodes learn it when it connects.
fn with_members(config: NodeConfig, identity: &IdentityFile) -> anyhow::Result<NodeConfig> {
    let own = identity.members.iter().find(|member| member.id == identity.id);
    let written = config.members.iter().find(|member| member.name == config.name);
    if let (Some(own), Some(written)) = (own, written)
        && own.witness != written.witness
    {
        bail!(
            "the cluster knows {} as a {}, and the node's file says otherwise; restore `witness` there, or remove the \
             node from the cluster and join it again",
            own.name,
            if own.witness { "witness" } else { "node with traffic" }
        );
    }
    if let (Some(own), Some(written)) = (own, written)
        && own.address != written.address
    {
        tracing::info!(
            "listens on {} now, instead of {}; the other nodes are notified",
            written.address,
            own.address
        );
    }
    let listens = |member: &MemberRecord| match written.filter(|_| member.id == identity.id) {
        Some(written) => (written.address, written.more.clone()),
        None => (member.address, member.more.clone()),
    };
    let member = |member: &MemberRecord| Member {
        id: member.id,
        name: member.name.clone(),
        address: listens(member).0,
        more: listens(member).1,
        witness: member.witness,
        voter: member.standing == Standing::Voter,
    };
    let members = identity.members.iter().map(member).collect();
    Ok(NodeConfig { members, ..config })
}

/// How to start without a log. A member fetches it from the others, because it may have lost its own, now or
/// before an earlier start that found no other node.
pub(crate) fn start_mode(config: &NodeConfig) -> anyhow::Result<Begin> {
    let known = IdentityFile::load(&config.state_dir)?.is_some();
    Ok(if config.insecure && !known { Begin::Voters } else { Begin::Fetch })
}

/// The certificates for the connections between nodes; none if they are configured to be unencrypted.
pub(crate) fn security(config: &NodeConfig) -> anyhow::Result<Option<Arc<Security>>> {
    if config.insecure {
        return Ok(None);
    }
    let credentials = Credentials::load(&config.state_dir)?;
    Ok(Some(Arc::new(Security::new(credentials).context("the certificates of this node cannot be used")?)))
}

/// Records that this node has had a log. If it is missing later, it was lost: the node is not new.
pub(crate) fn remember(config: &NodeConfig, own: &Member) -> anyhow::Result<()> {
    if !config.insecure || IdentityFile::load(&config.state_dir)?.is_some() {
        return Ok(());
    }
    let identity = IdentityFile {
        cluster: config.cluster.clone(),
        id: own.id,
        name: own.name.clone(),
        witness: own.witness,
        secure: false,
        members: Vec::new(),
    };
    Ok(identity.save(&config.state_dir)?)
}

#[cfg(test)]
mod tests {
    use cygnet_config::parse_node;
    use tempfile::TempDir;

    use super::*;

    const PLAIN: &str = "insecure = true\nmember = [{ id = 1, name = \"lb1\", address = \"10.0.0.1:7300\" }]";

    /// A node that has joined others; `links` is the part of its file about connections.
    fn member(links: &str) -> (TempDir, NodeConfig) {
        let directory = tempfile::tempdir().unwrap();
        let text = format!(
            "name = \"lb1\"\nstate_dir = {:?}\n[cluster]\nname = \"demo\"\n{links}\n",
            directory.path()
        );
        let config = parse_node(&text, "node.toml").unwrap();
        let record = |(id, standing)| MemberRecord {
            id,
            name: format!("lb{id}"),
            address: ([10, 0, 0, u8::try_from(id).unwrap()], 7300).into(),
            more: vec![([192, 0, 2, u8::try_from(id).unwrap()], 7300).into()],
            witness: false,
            standing,
            key: Vec::new(),
        };
        let members =
            [(1, Standing::Voter), (2, Standing::Voter), (3, Standing::Learner), (4, Standing::Joining)];
        let identity = IdentityFile {
            cluster: "demo".to_owned(),
            id: 1,
            name: "lb1".to_owned(),
            witness: false,
            secure: !config.insecure,
            members: members.map(record).into(),
        };
        identity.save(directory.path()).unwrap();
        (directory, config)
    }

    #[test]
    fn a_member_fetches_its_log_also_when_an_earlier_start_has_left_an_empty_one() {
        for links in [PLAIN, "address = \"10.0.0.1:7300\""] {
            let (directory, config) = member(links);
            assert!(matches!(start_mode(&config).unwrap(), Begin::Fetch), "{links}");
            std::fs::write(directory.path().join("raft.redb"), "").unwrap();
            assert!(matches!(start_mode(&config).unwrap(), Begin::Fetch), "{links}");
        }
    }

    #[test]
    fn the_own_address_comes_from_the_node_file_and_the_others_from_the_cluster() {
        let (_directory, config) = member("address = [\"10.5.0.1:7300\", \"10.6.0.1:7300\"]");
        let members = complete(config).unwrap().members;
        let shown =
            |at: usize| members[at].addresses().map(|address| address.to_string()).collect::<Vec<_>>();
        assert_eq!(shown(0), ["10.5.0.1:7300", "10.6.0.1:7300"]);
        assert_eq!(shown(1), ["10.0.0.2:7300", "192.0.2.2:7300"]);
        let (_directory, config) = member("address = \"10.0.0.1:7300\"\nwitness = true");
        let error = complete(config).unwrap_err().to_string();
        assert!(error.contains("as a node with traffic") && error.contains("restore `witness`"), "{error}");
    }

    #[test]
    fn a_node_that_only_receives_the_log_is_no_voter() {
        let (_directory, config) = member("address = \"10.0.0.1:7300\"");
        let voters: Vec<bool> = complete(config).unwrap().members.iter().map(|member| member.voter).collect();
        assert_eq!(voters, [true, true, false, false]);
    }
}
