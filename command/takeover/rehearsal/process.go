package rehearsal

import (
	"errors"
	"flag"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"lictor/agent/config"
	"lictor/agent/trust/datadir"
)

// Consul does not report whether a value comes from its configuration or is a default. So this file finds the process of a local agent
// in /proc, and loads the files and flags of that process. That works only on Linux, as root or as the agent's user.

// isLocal reports whether an IP address belongs to this machine.
func isLocal(addr string) bool {
	ip := net.ParseIP(addr)
	own, _ := net.InterfaceAddrs() // after an error, only loopback counts
	return ip.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(ip)
	})
}

// configOfProcess loads the files and flags of the running agent with the given node name and data_dir. It returns nil if
// it finds no such process. Unsafe symlinks in data_dir are an error, as they are at the start of an agent.
func configOfProcess(node, dataDir string) (*config.Config, error) {
	if dataDir == "" {
		return nil, nil
	}
	processes, _ := filepath.Glob("/proc/[0-9]*") // only a wrong pattern is an error
	for _, process := range processes {
		line, _ := os.ReadFile(filepath.Join(process, "cmdline")) // the process may have ended
		args := strings.Split(strings.TrimSuffix(string(line), "\x00"), "\x00")
		if len(args) < 2 || args[1] != "agent" {
			continue
		}
		// An agent keeps Serf's snapshot file in its data_dir open for writing, which identifies its process.
		workDir, err := os.Readlink(filepath.Join(process, "cwd"))
		if err != nil || !writesTo(process, resolve(workDir, filepath.Join(dataDir, "serf", "local.snapshot"))) {
			continue
		}
		cfg, err := loadArgs(args[2:], workDir)
		// Two agents with different working directories may have the same relative data_dir. The node name tells them apart.
		isAnotherAgent := err == nil && !filepath.IsAbs(dataDir) && cfg.Node.Name != node
		if !isAnotherAgent {
			return cfg, errors.Join(err, datadir.CheckLinks(resolve(workDir, dataDir)))
		}
	}
	return nil, nil
}

// writesTo reports whether a process has a file open for writing. An open file alone would not identify the agent, because
// any user may be able to open the file for reading.
func writesTo(process, path string) bool {
	file, err := os.Stat(path)
	if err != nil {
		return false
	}
	descriptors, _ := filepath.Glob(filepath.Join(process, "fd", "*"))
	return slices.ContainsFunc(descriptors, func(descriptor string) bool {
		link, linkErr := os.Lstat(descriptor)
		open, err := os.Stat(descriptor)
		// In /proc, the link of a descriptor has the write permission if the file is open for writing.
		return errors.Join(linkErr, err) == nil && link.Mode()&0o200 != 0 && os.SameFile(file, open)
	})
}

// loadArgs loads the configuration of an agent that was started in workDir.
func loadArgs(args []string, workDir string) (*config.Config, error) {
	var flags config.Flags
	fs := flag.NewFlagSet("agent", flag.ContinueOnError)
	fs.SetOutput(io.Discard)
	flags.Register(fs)
	if err := fs.Parse(args); err != nil {
		return nil, err
	}
	for i, path := range flags.Paths {
		flags.Paths[i] = resolve(workDir, path)
	}
	return config.Load(flags)
}

func resolve(workDir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(workDir, path)
}
