"""Routine operations raise no alert, and each incident raises its own. `.ci/operations` runs this in new namespaces.

A failed expectation does not stop the run, so that one run reports all of them.
"""

import json
import re
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from launcher import eventually

from .containers import enter
from .hosts import Hosts, documented, member_command
from .prometheus import MEMBERS, OBSERVERS, SPEEDUP, Prometheus
from .tools import output, say
from .workers import DAY, HOUR, Workers

FEED = "--feed-addr 0.0.0.0:7501"
# The hosts 1 to 6 are the manual's members.
OLD_OBSERVER, NEW_OBSERVER, EXPIRING_OBSERVER, UNADDED_MEMBER = 7, 8, 9, 10
WORKERS, CUT_OFF_WORKER = 11, 12
NO_FAULT, FAULT = 0, 5
# A busy test machine really does slow the servers down.
NOT_SLOWNESS = 'kind!="slowness"'
EVERY_SECOND = {"every": "1s"}
UNSCHEDULED = {"cron": "-"}


class Scenario:
    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self.prometheus = Prometheus(hosts.directory)
        self.workers = Workers(hosts, self.prometheus)
        self.nightly_due = 0.0
        self.members: list[int] = []
        self.failures: list[str] = []
        self.expected_alerts: set[str] = set()

    def expect(self, claim: str, condition: Callable[[], object], within: float, detail: Callable[[], object] = str) -> None:
        try:
            eventually(claim, condition, within)
        except AssertionError:
            self.failures.append(claim)
            say(f"FAILED: {claim}\n{detail()}")
        else:
            say(claim)

    def expect_alert(self, name: str, selector: str = "", within: float = 60) -> None:
        self.expected_alerts.add(name)
        alert = f'ALERTS{{alertstate="firing",alertname="{name}",{selector}}}'
        self.expect(f"{name} fires {selector}".strip(), lambda: self.prometheus.query(alert), within)

    def expect_no_other_alert(self, during: str) -> None:
        others = [alert for alert in self.prometheus.fired(NOT_SLOWNESS) if alert["alertname"] not in self.expected_alerts]
        self.expect(f"no unexpected alert fired during {during}", lambda: not others, 0, lambda: others)

    def expect_check(self, situation: str, code: int, mentions: str = "", through: list[int] | None = None) -> None:
        """`quorate check` must give the same verdict through each member's endpoint."""
        commands = [f"quorate check --endpoint https://10.0.0.{member}:7101" for member in through or self.members]

        def mismatches() -> list[str]:
            results = map(self.hosts.attempt, commands)
            wrong = (result for result in results if result.returncode != code or mentions not in result.stdout)
            return [f"{result.args[-1]}: code {result.returncode}: {result.stdout}" for result in wrong]

        claim = f"{situation}: `quorate check` exits with code {code}" + (f" and mentions `{mentions}`" if mentions else "")
        self.expect(claim, lambda: not mismatches(), 3, lambda: "".join(mismatches()))

    def instance(self, host: int) -> str:
        return f'instance="{self.hosts.addresses[host]}:7301"'

    def scrape(self, job: str, hosts: list[int]) -> None:
        self.prometheus.set_targets(job, [self.hosts.addresses[host] for host in hosts])

    def wait_scraped(self, *hosts: int) -> None:
        queries = [f"quorate_ready{{{self.instance(host)}}} == 1" for host in hosts]
        eventually(f"Prometheus sees that the hosts {hosts} are ready", lambda: all(map(self.prometheus.query, queries)))

    def set_members(self, *members: int) -> None:
        self.members = list(members)
        self.hosts.publish(self.members)
        self.scrape(MEMBERS, self.members)

    def leader(self) -> int:
        found: list[int] = []

        def search() -> list[int]:
            found[:] = [member for member in self.members if self.prometheus.query(f"quorate_is_leader{{{self.instance(member)}}} == 1")]
            return found

        eventually("Prometheus sees one leader", lambda: len(search()) == 1)
        return found[0]


def deploy(scenario: Scenario) -> None:
    hosts = scenario.hosts
    hosts.run(documented("deploying.md", "quorate tls init"))
    for member in [1, 2, 3]:
        hosts.serve(member, member_command(member))
    scenario.set_members(1, 2, 3)
    hosts.run(documented("deploying.md", "quorate tls issue operator"))
    for start in ["export QUORATE_TLS_CA", "export QUORATE_ENDPOINT"]:
        hosts.env.update(re.findall(r"(\w+)=(\S+)", documented("deploying.md", start)))
    hosts.run(documented("deploying.md", "quorate init"))
    hosts.wait_ready(1, 2, 3)
    hosts.run(documented("deploying.md", "quorate member list"))

    hosts.run(documented("observers.md", "quorate tls issue observer"))
    hosts.serve(OLD_OBSERVER, documented("observers.md", "quorate serve"))
    hosts.wait_ready(OLD_OBSERVER)
    scenario.scrape(OBSERVERS, [OLD_OBSERVER])
    hosts.run("quorate tls issue prometheus")
    hosts.spawn("prometheus", scenario.prometheus.command)
    scenario.wait_scraped(1, 2, 3, OLD_OBSERVER)
    scenario.expect_check("after the deployment", NO_FAULT)


def deploy_workers(scenario: Scenario) -> None:
    """Pauses one job, and rolls out another, whose certificate of three days is renewed just before it would cause a warning."""
    workers = scenario.workers
    workers.start("paused", WORKERS, EVERY_SECOND)
    scenario.hosts.run("quorate job pause paused/report")

    workers.issue("frequent", 3 * DAY, DAY)
    replicas = [workers.start("frequent", WORKERS, EVERY_SECOND) for _ in range(2)]
    workers.issue("frequent", 3 * DAY, 12 * HOUR + 90)
    for old in list(replicas):
        replicas.append(workers.start("frequent", WORKERS, EVERY_SECOND))
        workers.stop(old)
    scenario.expect("the new replicas run the job", lambda: sum(map(workers.runs, replicas[2:])) >= 3, 20)
    workers.issue("frequent", 3 * DAY, 3 * DAY)


def restart_members(scenario: Scenario) -> None:
    """Restarts the leader whenever possible, which causes the most leader changes."""
    remaining = list(scenario.members)
    while remaining:
        leader = scenario.leader()
        member = leader if leader in remaining else remaining[0]
        remaining.remove(member)
        scenario.hosts.stop(member)
        eventually("Prometheus sees the restart", lambda: scenario.prometheus.query(f'up{{job="{MEMBERS}"}} == 0'))
        scenario.hosts.start(member)
        scenario.wait_scraped(member)
    say("restarted every member")


def replace_observer(scenario: Scenario) -> None:
    scenario.hosts.stop(OLD_OBSERVER)
    # The job has no running observer for two minutes of the rules' time.
    time.sleep(120 / SPEEDUP)
    scenario.hosts.serve(NEW_OBSERVER, documented("observers.md", "quorate serve"))
    scenario.scrape(OBSERVERS, [NEW_OBSERVER])
    scenario.wait_scraped(NEW_OBSERVER)
    say("replaced the observer")


def change_members(scenario: Scenario) -> None:
    hosts = scenario.hosts
    add = documented("membership.md", "quorate member add")
    hosts.run(f"{add} --no-wait")
    # The manual allows adding members before they start. They take three minutes of the rules' time.
    time.sleep(180 / SPEEDUP)
    for member in [4, 5]:
        hosts.serve(member, f"{documented('membership.md', f'quorate serve --id {member}')} {FEED}")
    hosts.run(add)
    scenario.set_members(1, 2, 3, 4, 5)
    scenario.wait_scraped(4, 5)
    hosts.run(documented("membership.md", "quorate member remove"))
    scenario.set_members(1, 2, 3)
    hosts.serve(6, f"{documented('membership.md', 'quorate serve --id 6')} {FEED}")
    hosts.run(documented("membership.md", "quorate member replace"))
    scenario.set_members(1, 2, 6)
    scenario.wait_scraped(6)
    say("added, removed and replaced members")


def finish_routine(scenario: Scenario) -> None:
    alerts = f"ALERTS{{{NOT_SLOWNESS}}}"
    scenario.expect("no alert is pending", lambda: not scenario.prometheus.query(alerts), 20, lambda: scenario.prometheus.query(alerts))
    scenario.expect_no_other_alert("the routine operations")
    warned = scenario.prometheus.query('max_over_time(quorate_warning{kind="client_certificate"}[1h]) == 1')
    scenario.expect("the certificates of three days caused no warning", lambda: not warned, 0, lambda: warned)
    scenario.expect_check("after the routine operations", NO_FAULT)


def start_expiring_observer(scenario: Scenario) -> None:
    """This alert takes the longest, so `lose_quorum` waits for it after the other incidents."""
    hosts = scenario.hosts
    hosts.run(f"{documented('observers.md', 'quorate tls issue observer')} --days 3 --dir expiring")
    command = documented("observers.md", "quorate serve").replace(" observer", " expiring/observer")
    hosts.serve(EXPIRING_OBSERVER, f"{command} --http-addr 127.0.0.1:7601")
    scenario.scrape(OBSERVERS, [NEW_OBSERVER, EXPIRING_OBSERVER])
    scenario.expected_alerts.add("QuorateCertificateExpires")
    hosts.wait_ready(EXPIRING_OBSERVER)


def daily(due: float) -> dict[str, str]:
    return {"cron": time.strftime("%S %M %H * * *", time.gmtime(due)), "zone": "UTC"}


def break_workers(scenario: Scenario) -> None:
    """`expect_worker_alerts` waits for the alerts that take longer."""
    workers = scenario.workers
    workers.issue("expiring", 365 * DAY, 5 * DAY)
    workers.start("expiring", WORKERS, UNSCHEDULED)
    scenario.expect_check("a client's certificate expires", NO_FAULT, "CN=expiring")

    workers.kill(workers.start("dead", WORKERS, UNSCHEDULED))

    scenario.nightly_due = time.time() + 25
    workers.stop(workers.start("nightly", WORKERS, daily(scenario.nightly_due)))
    assert time.time() < scenario.nightly_due, "the replica of the daily job stopped too late"

    isolated = workers.start("isolated", CUT_OFF_WORKER, UNSCHEDULED)
    workers.cut_off(isolated, scenario.members)
    scenario.expect_alert("QuorateServiceDisconnected", 'job="isolated"')
    workers.kill(isolated)
    scenario.expected_alerts.update(["QuorateServerWarning", "QuorateJobSkipsRuns"])


def expect_worker_alerts(scenario: Scenario) -> None:
    # A due time is missed after a minute. By then, the leader has also reaped the unused parents.
    time.sleep(max(0, scenario.nightly_due + 65 - time.time()))
    scenario.workers.start("nightly", WORKERS, daily(scenario.nightly_due))
    scenario.expect_alert("QuorateApplicationProblem", 'area="jobs",application="nightly"', within=100)
    scenario.expect_check("a daily run was missed", NO_FAULT, "nightly/report missed its run")
    scenario.expect_alert("QuorateServerWarning", 'kind="client_certificate"', within=180)
    scenario.expect_alert("QuorateApplicationProblem", 'area="services"')
    scenario.expect_check("a service has died", NO_FAULT, "service dead has no healthy instance")
    # They are `orders`, `dead` and `isolated`.
    services = 'sum(quorate_check_problems{area="services"}) == 3'
    scenario.expect("the alert counts every service", lambda: scenario.prometheus.query(services), 40)

    report = scenario.hosts.attempt("quorate check").stdout
    scenario.expect("the healthy workers cause no warning", lambda: not re.search("paused|frequent", report), 0, lambda: report)
    scenario.workers.issue("expiring", 365 * DAY, 365 * DAY)
    warning = 'ALERTS{alertname="QuorateServerWarning",kind="client_certificate"}'
    scenario.expect("the renewal ends the alert", lambda: not scenario.prometheus.query(warning), 30)
    others = scenario.prometheus.fired(f'alertname="QuorateServerWarning",kind!="client_certificate",{NOT_SLOWNESS}')
    others += scenario.prometheus.fired('job=~"paused|frequent|expiring"')
    scenario.expect("no other server warning or worker raised an alert", lambda: not others, 0, lambda: others)
    scenario.expect_no_other_alert("the incidents of workers")
    # The remaining incidents would raise the alerts of every service.
    for replica in list(scenario.workers.running):
        scenario.workers.kill(replica)


def fail_second_team(scenario: Scenario) -> None:
    """The service `dead` has been down since `break_workers`. Its alert must not hide that of another team."""
    first, second = (f'area="services",application="{team}"' for team in ["dead", "billing"])
    scenario.expect_alert("QuorateApplicationProblem", first)
    scenario.workers.kill(scenario.workers.start("billing", WORKERS, UNSCHEDULED))
    scenario.expect_alert("QuorateApplicationProblem", second, within=120)
    firing = 'ALERTS{alertstate="firing",alertname="QuorateApplicationProblem",area="services",application=~"dead|billing|"}'
    alerts = scenario.prometheus.query(firing)
    teams = sorted(alert.get("application", "") for alert in alerts)
    scenario.expect("two teams have one alert each", lambda: teams == ["billing", "dead"], 0, lambda: alerts)


def provoke_warnings(scenario: Scenario) -> None:
    """These incidents are independent, so they share the time that their alerts wait."""
    hosts = scenario.hosts
    dead_service = json.dumps({"service": "orders", "port": 8080, "checks": [{"tcp": True}]})
    token = json.loads(hosts.run("quorate access token orders -o json"))["token"]
    register = ["curl", "-sf", "localhost:7601/api/v1/services/register", "--oauth2-bearer", token, "--json", dead_service]
    eventually("the observer accepts the token", lambda: output(*enter(hosts.addresses[EXPIRING_OBSERVER]), *register))
    scenario.expect_check("a service has no healthy instance", NO_FAULT, "orders")

    (hosts.directory / "observer.pem").write_text("not a certificate\n")
    unadded = re.sub(r"(--id |-addr 10\.0\.0\.)4", rf"\g<1>{UNADDED_MEMBER}", documented("membership.md", "quorate serve --id 4"))
    hosts.serve(UNADDED_MEMBER, unadded)
    scenario.scrape(MEMBERS, [*scenario.members, UNADDED_MEMBER])
    scenario.scrape(OBSERVERS, [OLD_OBSERVER, NEW_OBSERVER, EXPIRING_OBSERVER])
    output("mount", "-o", "remount,size=512M", hosts.disk(6))

    scenario.expect_alert("QuorateDiskFull", scenario.instance(6))
    scenario.expect_check("a disk is nearly full", NO_FAULT, "member 6")
    output("mount", "-o", "remount,size=4G", hosts.disk(6))
    scenario.expect_alert("QuorateTargetDown", scenario.instance(OLD_OBSERVER))
    scenario.expect_alert("QuorateMemberNotReady", scenario.instance(UNADDED_MEMBER))
    scenario.expect_alert("QuorateCertificateReloadFails", scenario.instance(NEW_OBSERVER))
    scenario.scrape(MEMBERS, scenario.members)
    hosts.kill(UNADDED_MEMBER)
    # The leader refreshes this gauge every 30 seconds of real time.
    scenario.expect_alert("QuorateApplicationProblem", 'area="services"', within=50)
    scenario.expect_no_other_alert("the incidents of observers, disks and applications")


def fill_tree(scenario: Scenario) -> None:
    hosts = scenario.hosts
    hosts.run("quorate create /cache")
    for size in [120_000, 10_000, 500, 1]:
        for _ in range(100):
            if hosts.attempt(f"quorate create -s /cache/entry {'x' * size}").returncode:
                break
    rejection = hosts.attempt("quorate config set payments db.host=db2").stdout
    scenario.expect("the full tree rejects a setting", lambda: "the tree is full" in rejection, 0, lambda: rejection)
    scenario.expect_alert("QuorateTreeNearlyFull", f'job="{MEMBERS}"')
    scenario.expect_check("the tree rejects writes", FAULT)
    hosts.run("quorate rm -r /cache")
    scenario.expect_check("the tree has free space again", NO_FAULT)


def kill_member(scenario: Scenario) -> None:
    hosts = scenario.hosts
    hosts.kill(6)
    eventually("a change is pending", lambda: hosts.run("quorate member add 11=10.0.0.5:7201 --no-wait"))
    scenario.expect_alert("QuorateMemberDown", 'peer="6"')
    scenario.expect_check("a member is dead", FAULT, "member 6", through=[1, 2])
    scenario.expect_alert("QuorateNoFailureTolerance")
    scenario.expect_alert("QuorateMembershipChangeStuck")
    hosts.start(6)
    scenario.wait_scraped(6)
    hosts.run("quorate member cancel")
    scenario.expect_check("the member is back", NO_FAULT)
    scenario.expect_no_other_alert("the incidents of a full tree and a dead member")


def pause_leader(scenario: Scenario) -> None:
    leader = scenario.leader()
    successor = f"quorate_is_leader == 1 unless quorate_is_leader{{{scenario.instance(leader)}}}"
    scenario.hosts.process(leader).send_signal(signal.SIGSTOP)
    eventually("the paused leader is replaced", lambda: scenario.prometheus.query(successor))
    scenario.hosts.process(leader).send_signal(signal.SIGCONT)


def pause_leaders(scenario: Scenario) -> None:
    # One more than the threshold allows, and one for the member that has just restarted.
    for _ in range(5):
        pause_leader(scenario)
    scenario.expect_alert("QuorateLeaderChangesOften", f'job="{MEMBERS}"', within=10)


def lose_quorum(scenario: Scenario) -> None:
    scenario.hosts.kill(2)
    scenario.hosts.kill(6)
    scenario.expect_alert("QuorateUnavailable", f'job="{MEMBERS}"')
    scenario.expect_check("the quorum is lost", FAULT, through=[1])
    scenario.expect_alert("QuorateObserversDisconnected")
    scenario.expect_alert("QuorateCertificateExpires", scenario.instance(EXPIRING_OBSERVER))
    outage = f'alertname="QuorateUnavailable",job="{OBSERVERS}"'
    scenario.expect("observers never count as an ensemble", lambda: not scenario.prometheus.fired(outage), 0)
    scenario.expect_no_other_alert("the loss of leaders and of the quorum")


def lose_disks(scenario: Scenario) -> None:
    """Every member is running and can be scraped, but waits with an empty disk."""
    hosts = scenario.hosts
    for member in scenario.members:
        hosts.kill(member)
        output("find", hosts.disk(member), "-mindepth", "1", "-delete")
    for member in scenario.members:
        hosts.start(member)
    waiting = f'count(quorate_ready{{job="{MEMBERS}"}} == 0 and quorate_voters == 0) == {len(scenario.members)}'
    scenario.expect("Prometheus scrapes the empty members", lambda: scenario.prometheus.query(waiting), 30)
    # An alert that the empty members had resolved would be gone after a minute of the rules' time.
    time.sleep(60 / SPEEDUP)
    scenario.expect_alert("QuorateUnavailable", f'job="{MEMBERS}"', within=10)
    scenario.expect_check("all disks are empty", FAULT, through=[1])
    scenario.expect_no_other_alert("the loss of all disks")


def main(binary: Path) -> None:
    routine = [deploy, deploy_workers, restart_members, replace_observer, change_members, finish_routine]
    incidents = [start_expiring_observer, break_workers, provoke_warnings, expect_worker_alerts, fail_second_team]
    incidents += [fill_tree, kill_member, pause_leaders, lose_quorum, lose_disks]
    say(f"the durations and ranges of the rules are divided by {SPEEDUP}")
    directory = Path(tempfile.mkdtemp())
    hosts = Hosts(binary, directory, CUT_OFF_WORKER)
    try:
        scenario = Scenario(hosts)
        for step in routine + incidents:
            began = time.monotonic()
            step(scenario)
            say(f"{step.__name__} took {time.monotonic() - began:.0f} s")
    except BaseException:
        for log in sorted(directory.glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-5:], sep="\n")
        raise
    finally:
        for process in hosts.processes.values():
            process.kill()
            process.wait()
        output("umount", *map(hosts.disk, hosts.addresses))
        shutil.rmtree(directory)
    if scenario.failures:
        sys.exit("\n  ".join(["these expectations failed:", *scenario.failures]))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
