"""List how the translation differs from keepalived.conf, and which differences are risks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from coord.agent.keepalived.syntax import Remark, Statement

UNAUTHENTICATED: Final = (
    "any client of the cluster can take the role away until you protect the table's path with"
    " an ACL"
)
_HARMLESS: Final = (
    (
        {
            "virtual_router_id", "version", "vrrp_version", "unicast_peer", "unicast_src_ip",
            "unicast_ttl", "mcast_src_ip", "mcast_dst_ip", "native_ipv6", "vrrp_mcast_group4",
            "vrrp_mcast_group6", "check_unicast_src", "vrrp_check_unicast_src",
            "skip_check_adv_addr", "vrrp_skip_check_adv_addr", "lower_prio_no_advert",
            "vrrp_lower_prio_no_advert", "higher_prio_send_advert", "vrrp_higher_prio_send_advert",
            "old_unicast_checksum", "v3_checksum_as_v2", "kernel_rx_buf_size",
        },
        "the hosts meet in the cluster, at the table's path",
    ),
    ({"authentication"}, "protect the table's path with an ACL instead"),
    (
        {
            "smtp_alert", "smtp_alert_checker", "smtp_alert_vrrp", "smtp_connect_timeout",
            "smtp_helo_name", "notification_email", "notification_email_from",
            "no_email_faults", "no_checker_emails", "enable_snmp_checker",
            "enable_snmp_keepalived", "enable_snmp_rfc", "enable_snmp_rfcv2", "enable_snmp_rfcv3",
            "enable_snmp_vrrp", "snmp_name", "snmp_socket", "snmp_rs_stats_update_interval",
            "snmp_vs_stats_update_interval",
        },
        "the agent sends no mail and has no SNMP; alert on its metrics",
    ),
    (
        {
            "router_id", "lvs_id", "debug", "dynamic_interfaces", "default_interface",
            "max_auto_priority", "checker_priority", "checker_rt_priority", "checker_no_swap",
            "process_name", "process_names", "vrrp_process_name", "checker_process_name",
            "lvs_process_name", "bfd_process_name", "log_all_failures", "checker_log_all_failures",
            "include_check",
            "vrrp_netlink_cmd_rcv_bufs", "vrrp_netlink_cmd_rcv_bufs_force",
            "vrrp_netlink_monitor_rcv_bufs", "vrrp_netlink_monitor_rcv_bufs_force",
            "lvs_netlink_cmd_rcv_bufs", "lvs_netlink_cmd_rcv_bufs_force",
            "lvs_netlink_monitor_rcv_bufs", "lvs_netlink_monitor_rcv_bufs_force",
            "process_monitor_rcv_bufs", "process_monitor_rcv_bufs_force",
        },
        "it concerns only keepalived's own process",
    ),
    (
        {
            "vrrp_strict", "strict_mode", "accept", "no_accept", "vrrp_iptables", "vrrp_ipsets",
            "nftables",
        },
        "the agent adds no firewall rules, so the holder accepts packets for its addresses",
    ),
    (
        {
            "garp_master_delay", "garp_master_repeat", "garp_master_refresh_repeat",
            "garp_lower_prio_delay", "garp_lower_prio_repeat", "vrrp_garp_master_delay",
            "vrrp_garp_master_repeat", "vrrp_garp_master_refresh_repeat",
            "vrrp_garp_lower_prio_delay", "vrrp_garp_lower_prio_repeat", "vrrp_garp_interval",
            "vrrp_gna_interval",
        },
        "a holder announces its addresses for five seconds, and then at intervals",
    ),
    ({"promote_secondaries"}, "the agent always turns it on"),
    ({"vrrp_script", "vrrp_track_process"}, "no table uses it"),
    ({"init_fail", "alpha", "warmup"}, "a check always starts at once, as failed"),
    ({"omega"}, "it affects only notify_down and quorum_down"),
    ({"ha_suspend"}, "the real servers are checked on a standby too"),
    ({"http_protocol"}, "checks use HTTP/1.1"),
    ({"nat_mask", "nb_get_retry"}, "keepalived ignores it here too"),
    (
        {
            "delay_loop", "delay_before_retry", "retry", "connect_timeout", "virtualhost",
            "vrrp_garp_master_refresh", "down_timer_adverts", "vrrp_down_timer_adverts",
        },
        "no table takes its value from this line",
    ),
)  # fmt: skip
"""Keywords, and why an unused line with such a keyword does no harm."""
_RISKS: Final = (
    ({"auth_hmac"}, UNAUTHENTICATED),
    (
        {"smtp_server", "enable_traps"},
        "no mail or trap tells you of a failed host any more; alert on the agent's metrics",
    ),
    (
        {"enable_script_security"},
        "the agent also runs scripts that other users can change; make sure that only root can",
    ),
    (
        {"vrrp_startup_delay"},
        "a host that starts can take over at once; delay that with preempt_after or a check",
    ),
    (
        {"vrrp_priority", "vrrp_rt_priority", "vrrp_no_swap"},
        (
            "a busy host can pause the agent and lose its role; set Nice= or MemorySwapMax= in the"
            " agent's unit, or raise failover_time"
        ),
    ),
    (
        {"linkbeat_use_polling", "linkbeat_interfaces"},
        "the agent sees only the carrier that the driver reports; add a check_cmd for the link",
    ),
    (
        {"instance", "use_pid_dir"},
        (
            "the migration assumes one keepalived, with the unit keepalived and the files"
            " /run/keepalived.pid and /run/checkers.pid; correct them in its steps, and in any"
            " check_cmd and reload"
        ),
    ),
    (
        {"use_vmac", "use_vmac_addr", "vmac_xmit_base", "use_ipvlan"},
        (
            "the addresses use the device's own MAC address, which changes in a failover; make"
            " sure that the neighbours accept gratuitous ARP and that nothing refers to the virtual"
            " device"
        ),
    ),
    ({"virtual_routes", "virtual_rules"}, "add them in on_gain and remove them in on_standby"),
    (
        {"static_routes", "static_rules", "static_ipaddress"},
        "keepalived removes them when it stops; move them to the network configuration",
    ),
    (
        {"track_file", "track_bfd", "vrrp_track_file"},
        "nothing watches it; add a check_cmd that does",
    ),
    (
        {"dont_track_primary"},
        "a host gives the addresses up when their device goes down; keep it up",
    ),
    (
        {"delay", "terminate_delay", "fork_delay"},
        "a change counts without this delay; set fall and rise instead",
    ),
    (
        {
            "notify_fifo", "notify_fifo_script", "vrrp_notify_fifo", "vrrp_notify_fifo_script",
            "lvs_notify_fifo", "lvs_notify_fifo_script",
        },
        "nothing writes to the FIFO; use on_gain and on_standby",
    ),
    ({"virtual_server_group"}, "keep it in keepalived.conf, with the virtual servers that use it"),
    ({"net_namespace"}, "run the agent in that namespace, with NetworkNamespacePath= in its unit"),
    (
        {"notify_up", "notify_down", "quorum_up", "quorum_down"},
        (
            "it never runs; if it forces a failover, add the server's check to the [[vip]] table"
            " instead, and otherwise keep this virtual_server in keepalived.conf"
        ),
    ),
    (
        {"lvs_sync_daemon", "lvs_sync_daemon_interface"},
        (
            "keep it in keepalived.conf as `lvs_sync_daemon DEVICE id NUMBER`, in global_defs and"
            " with the same number on both hosts"
        ),
    ),
    (
        {"lvs_timeouts", "lvs_flush", "lvs_flush_on_stop", "lvs_flush_onstop"},
        "keep it in keepalived.conf, in global_defs",
    ),
    (
        {
            "DNS_CHECK", "UDP_CHECK", "PING_CHECK", "FILE_CHECK", "BFD_CHECK", "digest",
            "misc_dynamic", "regex", "regex_no_match", "regex_options", "regex_stack",
            "regex_min_offset", "regex_max_offset",
        },
        "a server that fails this test still gets requests; add a check_cmd to its table",
    ),
    (
        {
            "inhibit_on_failure", "sorry_server_inhibit", "sorry_server_lvs_method", "quorum",
            "hysteresis", "uthreshold", "lthreshold", "ops", "sh-port", "sh-fallback", "mh-port",
            "mh-fallback", "persistence_granularity", "persistence_engine", "lb_kind", "lvs_method",
        },
        "the template has no such setting; add it to a copy from `coord render --show keepalived`",
    ),
)  # fmt: skip
_UNKNOWN: Final = Remark(
    "it is unknown here or has no equivalent; look it up in keepalived.conf(5), and replace its"
    " effect or remove it",
    is_risk=True,
)
_UNPACED: Final = Remark(
    "the agent announces all addresses at once; make sure that no switch limits the rate of ARP",
    is_risk=True,
)
_NOTES: Final = (
    (
        {"vip", "elect"},
        "A failover needs the cluster: while it is down, nothing replaces a holder that fails.",
    ),
    (
        {"vip", "elect"},
        "The hosts of a pair need the same path and on_outage, and other pairs another path.",
    ),
    (
        {"keep"},
        (
            'With on_outage = "keep", a holder that loses the cluster steps down when it hears its'
            " successor. If the network drops gratuitous ARP or neighbour advertisements, set"
            ' "release", or both hosts stay primary.'
        ),
    ),
    (
        {"director"},
        (
            "LVS needs keepalived, so a check_cmd gives the role up while the process in"
            " /run/keepalived.pid is not running or /run/checkers.pid is missing. If the virtual"
            " servers are unused, delete them and translate the file again."
        ),
    ),
    (
        {"vip", "elect"},
        (
            "A holder is replaced when it loses the cluster, not its peer. If the cluster is on"
            " another network than the clients, add a check of theirs, such as a ping of the"
            " gateway."
        ),
    ),
    (
        {"persistence"},
        (
            "The agent turns on net.ipv4.vs.expire_quiescent_template, so that persistent clients"
            " leave a real server of weight 0. That applies to all virtual servers of the host, and"
            " stays on when the agent stops."
        ),
    ),
    (
        {"persistence", "UDP"},
        (
            "The agent turns on net.ipv4.vs.expire_nodest_conn, so that a client that reuses a port"
            " leaves a stopped real server. All virtual servers of the host then end the"
            " connections of a removed real server at once, also after the agent stops."
        ),
    ),
    (
        {"DR", "TUN"},
        (
            "The agent sets net.ipv4.vs.conn_reuse_mode to 2, so that a client that reuses a port"
            " leaves a real server of weight 0. That applies to all virtual servers of the host,"
            " and stays when the agent stops."
        ),
    ),
    (
        {"vip"},
        (
            "For an IPv4 address, the agent turns on net.ipv4.conf.DEVICE.promote_secondaries, so"
            " that removing it leaves the subnet's other addresses. That stays on when it stops."
        ),
    ),
    (
        {"nopreempt"},
        (
            "With nopreempt, a holder that was cut off and returns leaves the role with its"
            " successor. keepalived gave it back to the host with the higher priority."
        ),
    ),
    (
        {"check_cmd", "on_gain", "on_standby"},
        (
            "Commands run as the agent's user, not as root or keepalived_script, and within the"
            " limits of its systemd unit. To cause a failover, make a check fail."
        ),
    ),
    (
        {"on_gain", "on_standby"},
        (
            "Notify commands run one at a time and are killed after a minute. on_standby runs on"
            " a host that starts as a standby and after every loss, also where keepalived would"
            " enter FAULT or STOP. The host cannot take over until that command has ended."
        ),
    ),
    (
        {"render"},
        (
            "keepalived still programs LVS. Save keepalived.conf, and write a new one with the line"
            " `include /etc/keepalived/coord-*.conf`, its global_defs and whatever this report"
            " says to keep. If you keep a virtual_server, remove its tables from the agent's file."
        ),
    ),
    (
        {"render"},
        (
            "Hosts with the same real servers share their results, and use a server that passes on"
            " any of them. Without such a peer, a start of the agent removes the virtual server"
            " until a check has passed, so hand the addresses over before a restart."
        ),
    ),
    (
        {"render"},
        (
            "Unless tcp_check is no, keepalived also removes a TCP server that twice accepts no"
            " connection within 2 s. While the cluster is down, only this check counts."
        ),
    ),
)
"""Rows of (features, note). A note is reported if the translation uses any listed feature."""


class Omission(NamedTuple):
    """A report entry for dropped or altered lines. It omits their text, which may hold secrets."""

    file: str
    line: int
    last_line: int
    keyword: str
    reason: str
    is_partial: bool
    """Whether the line is translated, with ``reason`` as a remark."""
    is_risk: bool

    def __str__(self) -> str:
        lines = f"{self.line}" if self.line == self.last_line else f"{self.line}-{self.last_line}"
        verdict = "" if self.is_partial else " (left out)"
        return f"{self.file}:{lines}: {self.keyword}{verdict}: {self.reason}"


def omissions(root: Statement) -> list[Omission]:
    """Return how the finished translation differs from the file."""
    return sorted(_omissions(root), key=lambda each: (not each.is_risk, each))


def notes(names: set[str]) -> list[str]:
    return [text for subjects, text in _NOTES if subjects & names]


def _omissions(block: Statement) -> Iterator[Omission]:
    for each in block.children:
        location = each.file, each.line, each.line if each.is_used else each.last_line
        for text, is_risk in each.remarks or ([] if each.is_used else [_reason(each)]):
            yield Omission(*location, each.keyword, text, is_partial=each.is_used, is_risk=is_risk)
        if each.is_used:
            yield from _omissions(each)


def _reason(line: Statement) -> Remark:
    if line.keyword in {"vrrp_garp_interval", "vrrp_gna_interval"} and line.argument.strip("0."):
        return _UNPACED
    for reasons in (_HARMLESS, _RISKS):
        for keywords, text in reasons:
            if line.keyword in keywords:
                return Remark(text, is_risk=reasons is _RISKS)
    return _UNKNOWN
