"""One cluster goes through the manual's procedures twice, in two orders, while clients write.

A procedure that works on a new cluster can fail on what an earlier one has left behind. Each is
therefore followed by a check of its own purpose, and of everything that the earlier ones achieved.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import ssl
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from coord.model.errors import CoordError
from coord_client import connect, tls_context
from tests.support.polling import until
from tests.support.snippets import numbered_steps, typed
from tests.system.integration.example_site import PASSWORD, Machine, Site, command, manual


class Application:
    """A client that keeps writing, through outages and the loss of its session."""

    def __init__(self, hosts, name, **login):
        self.root = f"/app/{name}"
        self.client = connect(hosts, client_name=name, **login)
        self.acked = []
        self.error = None

    @asynccontextmanager
    async def running(self):
        async with self.client:
            await self.client.create(self.root, b"")
            task = asyncio.create_task(self._write())
            try:
                yield self
            finally:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task

    async def _write(self):
        for number in range(10**9):
            try:
                await self.client.create(f"{self.root}/{number}", b"", timeout_s=2)
            except CoordError as error:
                self.error = error
            else:
                self.acked.append(number)
                self.error = None
            await asyncio.sleep(0.05)

    async def wait_writes(self):
        count = len(self.acked) + 3
        await until(lambda: len(self.acked) >= count, lambda: f"{self.root}: {self.error!r}")

    async def wait_cut_off(self):
        await until(lambda: self.error, lambda: f"{self.root} is still writing")


class Life:
    """The procedures, and the invariants that are checked after each of them."""

    def __init__(self, site, stack):
        self.site, self.stack = site, stack
        self.desk, self.hosts = site.desk, list(site.hosts.values())
        self.applications = []
        self.was_restored = False
        self.banned = []
        """The directories of certificates that no server may accept again."""
        self.former_data = {host: set() for host in self.hosts}

    # --- what stays true ----------------------------------------------------------------------

    async def check(self):
        await self.wait_healthy()
        for application in self.applications:
            await application.wait_writes()
            acked = set(application.acked)
            assert not acked - await self.stored(application)
        await self.check_bans()
        for host in self.hosts:
            assert await self.served_by(host) == self.issued_to(host)
            async with connect(f"unix:{host.settings['local']['socket']}") as client:
                assert await client.admin.status()
            # Data that was set aside is never overwritten, nested or deleted.
            found = set(host.server.directory.glob("quarantine/*/log"))
            assert found >= self.former_data[host]
            self.former_data[host] = found
        login = {"tls": self.tls("guest"), "auth": [("digest", f"alice:{PASSWORD}")]}
        async with connect(self.site.addresses, **login) as client:
            await client.set("/app", b"the password still works")
            with pytest.raises(CoordError, match="no role"):
                await client.create("/other", b"")
        with pytest.raises(CoordError, match="authentication required"):
            async with connect(self.site.addresses, tls=self.tls("guest")) as client:
                await client.get("/app")

    async def wait_healthy(self, showing=""):
        def is_healthy(said):
            return "\nhealthy" in said and "warning" not in said and showing in said

        await self.desk.poll("coord status", is_healthy, codes=[0, 69])

    async def check_bans(self):
        for host in self.hosts:
            assert await self.is_admitted(host, self.site.certs / "admin")
            for directory in self.banned:
                assert not await self.is_admitted(host, directory), f"{directory} on {host.name}"

    def tls(self, name):
        return tls_context(self.site.certs / name)

    async def stored(self, application):
        async with connect(self.site.addresses, tls=self.tls("admin")) as client:
            return {int(name) for name in await client.children(application.root)}

    @asynccontextmanager
    async def stream(self, host, directory):
        """A TLS connection that trusts the present CA, so that only the server can refuse it."""
        context = ssl.create_default_context(cafile=self.site.certs / "ca.crt")
        context.load_cert_chain(directory / "tls.crt", directory / "tls.key")
        reader, writer = await asyncio.open_connection(*host.server.address, ssl=context)
        try:
            yield reader, writer
        finally:
            writer.transport.abort()

    async def is_admitted(self, host, directory):
        with suppress(ssl.SSLError, ConnectionResetError, BrokenPipeError):
            async with self.stream(host, directory) as (reader, writer):
                writer.write(b"ruok")
                return await reader.read(4) == b"imok"
        return False

    async def served_by(self, host):
        async with self.stream(host, self.site.certs / "admin") as (_, writer):
            return writer.get_extra_info("ssl_object").getpeercert(binary_form=True)

    def issued_to(self, host):
        file = self.site.certs / f"server-{host.id}" / "tls.crt"
        return ssl.PEM_cert_to_DER_cert(file.read_text())

    async def wait_certificates_served(self):
        async def are_served():
            return all([await self.served_by(it) == self.issued_to(it) for it in self.hosts])

        await until(are_served)

    @asynccontextmanager
    async def doomed(self, name, directory):
        """A writer whose certificate the block must invalidate, also on the open connection."""
        login = {"tls": tls_context(directory), "auth": [("digest", f"alice:{PASSWORD}")]}
        async with Application(self.site.addresses, name, **login).running() as application:
            await application.wait_writes()
            yield application

            async def is_refused():
                return not any([await self.is_admitted(it, directory) for it in self.hosts])

            await until(is_refused, lambda: f"{name} is still admitted")
            await application.wait_cut_off()
            count = len(application.acked)
            await self.wait_healthy()
            await self.applications[0].wait_writes()
            assert len(application.acked) == count
        self.banned.append(shutil.copytree(directory, self.site.root / f"banned-{name}"))

    @asynccontextmanager
    async def without_installed_lists(self):
        """Hide the installed CRLs, so that servers have only the revocations in their data
        directories.
        """
        lists = [file for host in self.hosts for file in host.tls.glob("ca.crl")]
        for file in lists:
            file.rename(file.with_suffix(".away"))
        yield
        await self.check_bans()
        for file in lists:
            file.with_suffix(".away").rename(file)

    # --- the procedures -----------------------------------------------------------------------

    async def issue(self, name):
        line = re.search(r"`(coord certs issue --client) alice`", manual("tls#Connect"))[1]
        await self.desk.run(f"{line} {name}")

    async def install_certificate(self, host):
        await self.desk.run(host.as_own(command(manual("tls#Turn on TLS"), "scp")))

    async def set_up(self):
        await self.desk.run(command(manual("tls#Turn on TLS"), "coord certs init"))
        for host in self.hosts:
            await self.install_certificate(host)
            host.install()
            host.start()
        for host in self.hosts:
            await host.wait_ready()
        await self.desk.run(command(manual("deploy#Configure and start"), "coord status"))
        self.desk.variables["COORD_TLS_DIR"] = str(self.site.certs / "admin")

        first = self.hosts[0]
        socket = re.search(r"`export COORD_HOSTS=(unix:\S+)`", manual("access-control#Set up"))[1]
        first.variables["COORD_HOSTS"] = first.localize(socket)
        *lines, denied = typed(manual("access-control#Set up"))
        for line in lines:
            await first.run(line)
        await first.run(denied, codes=[1])
        await first.run(command(manual("access-control#Log in"), "coord user add web"))
        await first.run(*typed(manual("recovery#Scheduled backups"))[:-1])
        token = await first.run(
            command(manual("access-control#Log in"), "coord token create") + " 2>/dev/null"
        )

        for name in "web", "guest":
            await self.issue(name)
        logins = {
            "by-certificate": {"tls": self.tls("web")},
            "by-token": {"tls": self.tls("guest"), "auth": [("token", token.strip())]},
        }
        for name, login in logins.items():
            application = Application(self.site.addresses, name, **login)
            self.applications.append(await self.stack.enter_async_context(application.running()))

    async def go_through_checklist(self):
        checklist = manual("deploy#Checklist")
        settings = [
            "cluster." + re.search(r"`(join = true)`", checklist)[1],
            re.search(r"`(upgrade\.hold)`", checklist)[1] + " = true",
            re.search(r"`(auth\.required = true)`", manual("access-control#Set up"))[1],
            'audit.file = "{}"'.format(*re.findall("FILE=(.*)", manual("audit#Audit log"))),
            *typed(manual("access-control#The local socket"))[:3],
        ]
        for host in self.hosts:
            host.configure("\n".join(settings))
            host.variables["COORD_HOSTS"] = f"unix:{host.settings['local']['socket']}"
            await host.stop()
            host.start()
            await host.wait_ready()
        await self.desk.run(re.search(r"`(coord status --wait \w+)`", checklist)[1])
        await self.see_doctor()

    async def see_doctor(self):
        """The test machine's disk and load may cause findings, but the procedures must not.

        Load can also make a member slow for a moment, so only a lasting finding counts.
        """
        allowed = {"disk-latency", "disk-space", "file-system", "event-loop", "open-files"}

        def is_clean(said):
            found = set(re.findall(r"^(?:warning|critical) +(\S+)", said, re.MULTILINE))
            return found <= allowed

        return await self.desk.poll("coord doctor", is_clean, codes=[0, 1, 2])

    async def practise_restore(self, name):
        """In the operator's usual shell, whose variables name the real cluster."""
        machine = Machine(self.site, self.site.root / name)
        machine.variables = self.desk.variables
        said = await machine.run(*typed(manual("recovery#Practise a restore")))
        assert "before" in said.splitlines()

    async def renew(self, number):
        host = self.site.hosts[number]
        before = await self.served_by(host)
        await self.desk.run(*map(host.as_own, typed(manual("tls#Renew certificates"))))
        assert self.issued_to(host) != before
        await self.wait_certificates_served()

    async def rotate_token(self):
        """An agent's token is replaced in its file, and the old one is then revoked."""
        machine = Machine(self.site, self.site.root / "agent")
        machine.variables = {"STATE_DIRECTORY": str(machine.home)}
        file, log = machine.home / "token", machine.home / "log"
        creating = command(manual("access-control#Log in"), "coord token create") + " 2>/dev/null"
        file.write_text(old := await self.desk.run(creating))
        (machine.home / "agent.toml").write_text(
            f"hosts = '{self.site.addresses}'\nauth_file = 'token'\n"
            f"tls_dir = '{self.site.certs / 'guest'}'\n"
            "[[register]]\nname = 'web'\nroot = '/app/services'\naddress = '127.0.0.1'\nport = 80\n"
        )
        log.touch()
        async with asyncio.TaskGroup() as group:
            agent = group.create_task(machine.run("coord agent --config agent.toml 2>log"))
            await until(lambda: "registered" in log.read_text(), log.read_text)
            file.write_text(await self.desk.run(creating))
            logins = log.read_text().count("connected to")
            await self.desk.run(f"coord token revoke {old.split('_')[1]}")
            await until(lambda: log.read_text().count("connected to") > logins, log.read_text)
            await machine.run("coord agent status")
            assert "refused" not in log.read_text()
            agent.cancel()

    async def revoke(self, name):
        await self.issue(name)
        revoking, copying, _ = numbered_steps(manual("tls#Revoke certificates"))
        async with self.doomed(name, self.site.certs / name):
            await self.desk.run(*(line.replace("alice", name) for line in typed(revoking)))
            await self.desk.run(*(it.as_own(line) for it in self.hosts for line in typed(copying)))

    async def replace_ca(self, name):
        """One client gets the files of the first step only, and so stays on the old CA."""
        await self.issue(name)
        start, switch, finish = numbered_steps(manual("tls#Replace the CA"))
        await self.desk.run(*typed(start))
        await self.wait_healthy(re.search(r"a line that begins with `(.+?)`", start)[1])
        left = shutil.copytree(self.site.certs / name, self.site.root / name)
        async with self.doomed(name, left) as application:
            await self.desk.run(*typed(switch))
            await self.wait_certificates_served()
            await self.wait_healthy()
            await application.wait_writes()
            await self.desk.run(*typed(finish))

    async def replace_server(self, number, *, on_new_disk=False):
        host = self.site.hosts[number]
        _, setting_aside, starting, confirming = numbered_steps(
            manual("maintenance#Replace a server")
        )
        assert command(starting, "coord serve").endswith("--join")
        await host.stop()
        if on_new_disk:
            shutil.rmtree(host.server.directory)
            shutil.rmtree(host.tls)
            self.former_data[host].clear()
            await self.install_certificate(host)
            host.start()
            await host.wait_ready()
        else:
            async with self.without_installed_lists():
                await host.follow(setting_aside)
                host.start()
                await host.wait_ready()
            assert set(host.server.directory.glob("quarantine/*/log")) > self.former_data[host]
        await self.desk.run(re.search(r"`(coord status --wait \w+)`", confirming)[1])

    async def back_up(self):
        """Two scheduled backups with the job's token. Only the newer one of this cluster stays."""
        host, text = self.hosts[0], manual("recovery#Scheduled backups")
        folder = host.path("/var/backups/coord")
        line = re.sub(r"--every \S+ --keep \d+", "--keep 1", command(text, "coord backup"))
        line = line.replace("certs/backup-job", "tls")
        earlier = set(folder.iterdir())
        await host.run(line)
        await self.applications[0].wait_writes()
        await host.run(line)
        (_,) = set(folder.iterdir()) - earlier
        assert earlier <= set(folder.iterdir())

    async def restore_backup(self, number):
        await self.back_up()
        before = [list(it.acked) for it in self.applications]
        await self.desk.run(command(manual("recovery#Back up"), "coord backup") + " --force")
        await self.desk.run(command(manual("recovery#Verify"), "coord verify coord.snapshot"))
        # The write that is under way may be in the backup.
        first_lost = [len(it.acked) + 1 for it in self.applications]
        for application in self.applications:
            await application.wait_writes()
        lost = [set(it.acked[at:]) for it, at in zip(self.applications, first_lost, strict=True)]
        shutil.copy(self.desk.home / "coord.snapshot", self.site.hosts[number].home)

        async with self.restoring(number, "coord restore coord.snapshot", " --keep-tokens"):
            for application, acked in zip(self.applications, before, strict=True):
                application.acked = acked
        for application, numbers in zip(self.applications, lost, strict=True):
            assert numbers
            assert not numbers & await self.stored(application)

    async def restore_one_by_mistake(self, number):
        """The restored server must not form a second cluster while another server restarts."""
        host, other = self.site.hosts[number], self.site.hosts[number % 3 + 1]
        await self.desk.run(command(manual("recovery#Back up"), "coord backup") + " --force")
        shutil.copy(self.desk.home / "coord.snapshot", host.home)
        await host.stop()
        line = command(manual("recovery#Restore a cluster"), "coord restore coord.snapshot")
        await host.run(host.as_own(line) + " --keep-tokens --session-wait 0")
        host.start()
        await self.desk.poll("coord status", lambda it: "needs a decision" in it, codes=[0, 69])
        await self.applications[0].wait_writes()
        await host.stop()
        await other.stop()
        host.start()
        said = await self.desk.poll("coord status", lambda it: "not serving" in it, codes=[69])
        assert "coord set-aside" in said
        assert "to confirm the restore" in said
        other.start()
        await other.wait_ready()
        await self.applications[0].wait_writes()
        await self.replace_server(number)

    async def restore_directory(self, number):
        async with self.restoring(number, "coord restore /var/lib/coord"):
            pass

    @asynccontextmanager
    async def restoring(self, number, source, options=""):
        """Follow the steps. The block runs while no server is up."""
        first = self.site.hosts[number]
        others = [host for host in self.hosts if host is not first]
        steps = numbered_steps(manual("recovery#Restore a cluster"))
        stopping, restoring, setting_aside, starting, joining, adding = steps
        await others[0].follow(stopping)
        # Writes now need the first server, so it is a source with all that were acknowledged.
        await self.applications[0].wait_writes()
        for host in others[1], first:
            await host.follow(stopping)
        async with self.without_installed_lists():
            line = first.as_own(command(restoring, source)) + options
            # To save time, only the first restore waits as long as it does by default.
            said = await first.run(line + " --session-wait 1" * self.was_restored)
            self.was_restored = True
            assert "its last write was at" in said
            for host in others:
                await host.follow(setting_aside)
            yield
            await first.follow(starting)
            await first.wait_ready()
            for host in others:
                await host.follow(joining)
            ids = {"2": str(others[0].id), "3": str(others[1].id)}
            listing = command(adding, "coord member list")
            await first.poll(listing, lambda said: said.count("waiting") >= 2)
            for line in typed(adding):
                machine = first if line.startswith("coord member") else self.desk
                await machine.run(re.sub(r"(?<= )[23]\b", lambda it: ids[it[0]], line))
            for host in others:
                await host.wait_ready()


@pytest.mark.timeout(900)
async def test_the_procedures_work_in_sequence_and_again_in_another_order(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("life"))  # A short path, for the local sockets.
    async with AsyncExitStack() as stack:
        stack.callback(site.close)
        life = Life(site, stack)
        await life.set_up()
        for procedure in (
            life.go_through_checklist,
            lambda: life.renew(1),
            lambda: life.revoke("eve"),
            lambda: life.replace_ca("forgotten"),
            lambda: life.replace_server(2),
            lambda: life.restore_one_by_mistake(3),
            lambda: life.restore_backup(1),
            lambda: life.restore_directory(1),
            life.rotate_token,
            # Again, on a cluster that has been through all of it.
            lambda: life.revoke("mallory"),
            lambda: life.restore_directory(2),
            lambda: life.replace_server(3, on_new_disk=True),
            lambda: life.renew(2),
            lambda: life.restore_backup(3),
            lambda: life.replace_server(2),
            lambda: life.replace_ca("overlooked"),
            lambda: life.revoke("trudy"),
            lambda: life.practise_restore("drill"),
        ):
            await procedure()
            await life.check()
        assert "quarantine/" in await life.see_doctor()
        await site.desk.run("coord digest --hosts a.example,b.example,c.example")
