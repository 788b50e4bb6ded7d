//! Translates `notify` scripts and mail alerts into hooks.

use std::net::Ipv6Addr;

use super::script::{Proxies, Source};
use super::tree::Statement;
use crate::context::Context;
use crate::draft::{Table, Value};
use crate::pair::{LOCAL_HOOK, local_hook};
use crate::report::{Notes, Severity};

/// Appends the state to the arguments, as keepalived does for `notify`.
const WITH_STATE: &str =
    r#"case $CYGNET_EVENT_KIND in active) s=MASTER;; standby) s=BACKUP;; *) s=FAULT;; esac; exec "$@" $s"#;
/// Sends the event with curl, which gets the server and the recipients as arguments. `sendmail` cannot run in the unit's sandbox.
const SEND_MAIL: &str = r#"printf "From: %s\r\nSubject: %s: %s: %s\r\n\r\n%s\r\n%s\r\n" "$0" "$CYGNET_EVENT_NODE" "$CYGNET_EVENT_SUBJECT" "$CYGNET_EVENT_KIND" "$CYGNET_EVENT_WHAT" "$CYGNET_EVENT_WHY" | curl -sST - --mail-from "$0" "$@""#;

/// The keywords of mail alerts.
const MAIL: &str = "notification_email notification_email_from smtp_server smtp_helo_name smtp_connect_timeout smtp_alert \
                    smtp_alert_vrrp smtp_alert_checker no_email_faults no_checker_emails";

/// The hooks for the `notify` scripts of `owner`, an instance or a sync group, which follow the virtual address `vip`.
pub(super) fn notify(
    owner: &Statement,
    vip: &str,
    proxies: &Proxies<'_>,
    context: &mut Context,
) -> Vec<Table> {
    let kinds: [(_, &[_]); 5] = [
        ("notify_master", &["active"]),
        ("notify_backup", &["standby"]),
        ("notify_fault", &["down"]),
        ("notify_stop", &["down"]),
        ("notify", &["active", "standby", "down"]),
    ];
    let mut hooks = Vec::new();
    for (keyword, events) in kinds {
        let Some(statement) = owner.last(keyword, &mut context.notes) else { continue };
        let mut words = statement.command();
        if words.is_empty() {
            statement.reject(&mut context.notes);
            continue;
        }
        let controls_proxy = |line: &str| {
            proxies.are_named_in(line) && ["start", "stop", "kill"].iter().any(|it| line.contains(it))
        };
        if controls_proxy(&words.join(" ")) || Source::read(&words, context).lines().any(controls_proxy) {
            let how = "starts or stops the old proxy, so it no longer runs; if it does more, add a local hook for that";
            context.notes.different(statement.directive, how);
            continue;
        }
        context.notes.different(statement.directive, LOCAL_HOOK);
        let mut wrapper: &[&str] = &[];
        if keyword == "notify" {
            context
                .notes
                .different(statement.directive, "gets the type, name and state, but not the priority");
            let kind = if owner.keyword() == "vrrp_instance" { "INSTANCE" } else { "GROUP" };
            words.extend([kind, owner.word(1)].map(str::to_owned));
            wrapper = &["/bin/sh", "-c", WITH_STATE, "notify"];
        } else if events == ["down"] {
            context.notes.different(statement.directive, "runs both at a fault and when the node stops");
        }
        hooks.push(local_hook(statement.directive, keyword, vip, events, wrapper, &words));
    }
    hooks
}

/// The hook for a node's mail alerts, if keepalived sends any.
pub(super) fn mail(root: &Statement, globals: &Statement, notes: &mut Notes) -> Option<Table> {
    let global = |keywords| globals.all(keywords).last().map(Statement::is_on);
    let own = |owner: &Statement| owner.all("smtp_alert").last().map(Statement::is_on);
    let of_routers = global("smtp_alert_vrrp").or(global("smtp_alert")).unwrap_or(false);
    let of_servers = global("smtp_alert_checker").or(global("smtp_alert")).unwrap_or(true);
    let mut events = Vec::new();
    if root.all("vrrp_instance vrrp_sync_group").any(|owner| own(owner).unwrap_or(of_routers)) {
        events.extend(["active", "standby", "down"]);
    }
    if root.all("virtual_server").any(|it| own(it).unwrap_or(of_servers))
        && global("no_checker_emails").is_none()
    {
        events.extend(["server-down", "server-up"]);
    }
    let recipients: Vec<_> =
        globals.all("notification_email").flat_map(|it| &it.block).flat_map(|it| it.words.peek()).collect();
    let server = globals.all("smtp_server").last().filter(|_| !recipients.is_empty() && !events.is_empty());

    let owners = root.block.iter().flat_map(|owner| std::iter::once(owner).chain(owner.all("real_server")));
    let verdict = if server.is_some() { Severity::Translated } else { Severity::NotNeeded };
    for statement in owners.flat_map(|owner| owner.all(MAIL)) {
        statement.judge(
            verdict,
            "keepalived sends no mail without `smtp_alert`, a server and a recipient",
            notes,
        );
    }
    let server = server?;
    notes.different(
        server.directive,
        "a hook sends the mail with curl, with another text, and for all addresses and servers",
    );
    let host = server.word(1);
    let host = if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.to_owned() };
    let url = format!("smtp://{host}:{}", server.words.peek().get(2).map_or("25", String::as_str));
    let sender = globals.all("notification_email_from").last().map_or("cygnet@localhost", |it| it.word(1));
    let command = ["/bin/sh", "-c", SEND_MAIL, sender, &url].into_iter();
    let command = command.chain(recipients.iter().flat_map(|recipient| ["--mail-rcpt", recipient.as_str()]));
    let mut hook = Table::new([server.directive]);
    hook.set("name", "mail", None).set("events", events, None).set("command", Value::list(command), None);
    Some(hook)
}
