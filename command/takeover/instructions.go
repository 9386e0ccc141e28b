package takeover

import (
	"os"

	"lictor/command/cli"
)

// This file has the shell commands that the operator types to replace an agent. The agent must stop without leaving the
// cluster, or it would lose its locks or its vote.

const (
	// dropIn is the systemd drop-in file that makes Consul's unit start Lictor. systemd reads drop-ins in the order of their names,
	// and the last ExecStart counts. This name comes after override.conf, and after names that begin with "zz-" or "zzz-".
	dropIn = "/etc/systemd/system/consul.service.d/zzz_lictor.conf"
	// olderDropIn is the file that earlier builds have told operators to install.
	olderDropIn = "/etc/systemd/system/consul.service.d/lictor.conf"
)

// These shell commands switch Consul's systemd unit to the other program, without a graceful leave. Consul is stopped with SIGKILL,
// because a Consul client leaves on SIGINT and SIGTERM. ExecStop is cleared, because some units run "consul leave" there.
const (
	installDropIn = "sudo install -m 644 -D /dev/stdin " + dropIn
	reloadUnits   = "sudo systemctl daemon-reload"
	restartUnit   = "sudo systemctl restart consul"

	killConsulAndRestart = reloadUnits + " && sudo systemctl kill --kill-who=main --signal=KILL consul\n  " + restartUnit

	toLictor = `printf '[Service]\nExecStart=\nExecStart=%s agent -config-dir=/etc/consul.d\nExecStop=\nKillMode=process\nRestartKillSignal=SIGQUIT\n' ` +
		`"$(command -v lictor)" | ` + installDropIn + "\n  " + killConsulAndRestart
	// toLictorAsConsul is for a machine whose program consul is Lictor already. Its unit may still be one that a role has written.
	toLictorAsConsul = `printf '[Service]\nExecStop=\nKillMode=process\nRestartKillSignal=SIGQUIT\n' | ` + installDropIn + "\n  " +
		killConsulAndRestart
	toConsul = `printf '[Service]\nExecStop=\nKillMode=process\nKillSignal=SIGQUIT\n' | ` + installDropIn + "\n  " +
		"sudo rm -f " + olderDropIn + "\n  " +
		reloadUnits + " && " + restartUnit + "\n  " +
		"sudo rm " + dropIn + " && " + reloadUnits
)

// These shell commands exchange the packages consul and lictor-consul. Each package stops the agent when it is removed, before the other
// one can prevent that. With SYSTEMD_OFFLINE, systemctl ignores the stop. Consul's package also disables the unit, and apt removes it
// before any script of lictor-consul runs. LICTOR_UNIT_WAS tells that package whether to enable the unit again.
const (
	keepingTheAgent = "sudo env SYSTEMD_OFFLINE=1 "
	keepingTheUnit  = `LICTOR_UNIT_WAS="$(systemctl is-enabled consul)" `

	installLictorConsul = keepingTheAgent + keepingTheUnit + "apt install ./lictor-consul_*.deb\n  " +
		keepingTheAgent + "dnf install --allowerasing ./lictor-consul_*.rpm"
	reinstallConsul = keepingTheAgent + "apt install -o Dpkg::Options::=--force-confold consul=VERSION && " + reloadUnits + "\n  " +
		keepingTheAgent + "dnf install --allowerasing consul-VERSION && " + reloadUnits
)

// replacesConsulBinary reports whether Lictor is, or should be, installed in place of Consul on this machine: Consul's unit is from
// the package consul or lictor-consul, or this program is called consul, as in the zip.
func replacesConsulBinary() bool {
	_, err := os.Stat("/usr/lib/systemd/system/consul.service")
	return err == nil || cli.AsConsul
}

// tellLastStep is for the end of a takeover. The command cannot see how Lictor is installed on other machines, so it always says this.
func (t *takeover) tellLastStep() {
	t.say("If Lictor runs beside the consul package on some machines, install lictor-consul there, or removing that package will stop " +
		"the agent: see guides/moving.md#replace-the-package in the manual.")
}

// tellHowToReinstallConsul says what must come before a restart can bring Consul back. The command cannot see how Lictor is installed
// on another machine, and this machine may have gone back already. So it always says this.
func (t *takeover) tellHowToReinstallConsul() {
	t.say("If Lictor has replaced the consul binary there, first reinstall the VERSION of Consul that ran before. If you use "+
		"the lictor-consul package, run one of these:\n"+
		"  %s", reinstallConsul)
}

// tellHowToReplace says what to type on a machine, so that it runs the other program.
func (t *takeover) tellHowToReplace(machine string) {
	oldProgram, newProgram, signal := "consul", cli.Program, "KILL"
	if t.rollback {
		oldProgram, newProgram, signal = newProgram, oldProgram, "QUIT"
		t.say("Consul does not start if its configuration has a key that only Lictor knows, such as backup or acl.mode. " +
			"Before you stop Lictor, remove those, and check the rest with Consul's own binary: consul validate /etc/consul.d")
		t.tellHowToReinstallConsul()
		t.say("On %s:\n  %s", machine, toConsul)
	} else {
		if t.installedAsConsul {
			t.say("If Consul is installed there from HashiCorp's package, replace that with the lictor-consul package. Run one of these. "+
				"Consul keeps running.\n  %s", installLictorConsul)
			t.say("On %s, if that package or its zip has replaced the consul binary:\n  %s", machine, toLictorAsConsul)
			t.say("The next commands are only for a machine that has Lictor installed alongside Consul.")
		} else {
			t.say("If Consul is installed from HashiCorp's package, use the lictor-consul package instead of the next commands: see " +
				"guides/moving-by-hand.md in the manual.")
		}
		t.say("If Consul runs with arguments other than -config-dir=/etc/consul.d (see systemctl cat consul), put them in ExecStart below.")
		t.say("On %s, if Consul's configuration is in /etc/consul.d:\n  %s", machine, toLictor)
	}
	if t.installedAsConsul {
		t.say("With Compose, change the image of that one SERVICE, and run: docker compose kill -s %s SERVICE && docker "+
			"compose up -d --no-deps SERVICE", signal)
	}
	t.say("Without systemd: pkill -%s -f '^[^ ]*%s agent', and as soon as it has exited, run %s agent with the same arguments. Do not "+
		"use %s leave or any other signal: the agent may leave the cluster, "+
		"and lose its locks or its vote.", signal, oldProgram, newProgram, oldProgram)
	if t.rollback && !cli.AsConsul {
		t.say("If Lictor runs under the name consul there, use that name in the pkill pattern.")
	}
}

// tellStillDown says where to look if the next server does not come back.
func (t *takeover) tellStillDown() {
	if t.rollback {
		t.say("The server is still down. If you have restarted it, check on that machine why Consul is not running: " +
			"journalctl -u consul -n 20, or the output of consul agent.")
		return
	}
	t.say("The server is still down. If you have restarted it, check on that machine why Lictor is not running: journalctl "+
		"-u consul -n 20, or the output of %s agent. To roll back to Consul there: sudo rm -f %s %s && %s && %s",
		cli.Program, dropIn, olderDropIn, reloadUnits, restartUnit)
	t.tellHowToReinstallConsul()
}
