//! Makes the drafts valid, each by itself and against each other, and prints them.

use cygnet_config::{
    CLUSTER_FILE, NODE_FILE, Problem, SERVICES_MAX, check_against_node, locate, mistyped_addresses,
    parse_cluster, parse_node,
};

use crate::pair::Node;
use crate::prune::prune;
use crate::render::{self, Itemized};
use crate::{Context, Error, Outcome, OutputFile, Table, certificates, defaults, protection};

pub(crate) fn finish(context: Context, mut nodes: Vec<Node>) -> Result<Outcome, Error> {
    let Context { mut files, mut notes, mut draft, .. } = context;
    let count = |cluster: &Table| cluster.tables("service").len() + cluster.tables("site").len();
    if count(&draft.cluster) > SERVICES_MAX {
        let what = format!(
            "the files need {} services, and a cluster has at most {SERVICES_MAX}",
            count(&draft.cluster)
        );
        return Err(Error::new(what, "split them over several clusters"));
    }
    for node in &mut nodes {
        prune(&mut node.table, &mut notes, |text| parse_node(text, NODE_FILE).err().unwrap_or_default())?;
    }
    let node_texts: Vec<_> = nodes.iter().map(|node| Itemized::of(&node.table).text).collect();
    protection::close_lost_gates(&mut draft.cluster, &mut notes);
    protection::keep_letter_case(&mut draft.cluster, &mut notes);
    let planned = [draft.cluster.tables("service"), draft.cluster.tables("site"), &draft.left_out].concat();
    loop {
        prune(&mut draft.cluster, &mut notes, |cluster| problems(cluster, &node_texts, CLUSTER_FILE))?;
        if !protection::close_fallbacks(&planned, &mut draft.cluster, &mut notes) {
            break;
        }
    }
    let cluster = Itemized::of(&draft.cluster).text;
    for node in &mut nodes {
        prune(&mut node.table, &mut notes, |node| problems(&cluster, &[node.to_owned()], NODE_FILE))?;
        node.table.for_each_source(&mut |directive| notes.translated(directive));
    }
    draft.cluster.for_each_source(&mut |directive| notes.translated(directive));
    certificates::check(&mut draft, &mut files, &mut notes);
    defaults::extract(&mut draft.cluster);

    let print = |path: &str, table: &Table| {
        OutputFile::new(path, render::readable(table, &notes), table.has_secret())
    };
    let mut files = vec![print("cluster.toml", &draft.cluster)];
    files.extend(nodes.iter().map(|node| print(&format!("{}/node.toml", node.name), &node.table)));
    files.append(&mut draft.files);
    let (virtual_addresses, services) = (draft.cluster.tables("vip").len(), count(&draft.cluster));
    Ok(Outcome { files, virtual_addresses, services, notes: notes.finish(), steps: draft.steps })
}

/// The problems that `config check` would find in one of the two kinds of file.
fn problems(cluster_text: &str, node_texts: &[String], file: &str) -> Vec<Problem> {
    let cluster = match parse_cluster(cluster_text, CLUSTER_FILE) {
        Ok(cluster) => cluster,
        Err(problems) => return problems,
    };
    let mut problems = mistyped_addresses(&cluster, cluster_text, CLUSTER_FILE);
    for node_text in node_texts {
        let found =
            parse_node(node_text, NODE_FILE).map_or_else(|it| it, |node| check_against_node(&node, &cluster));
        problems.extend(found.into_iter().filter(|problem| problem.file == file).map(|mut problem| {
            locate(&mut problem, file, file, if file == NODE_FILE { node_text } else { cluster_text });
            problem
        }));
    }
    problems
}
