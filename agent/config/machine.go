package config

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"lictor/tlsutil"
)

// CheckMachine finds problems that would otherwise show only when an agent starts with c on
// this machine: invalid certificates, folders that it cannot write to, and addresses that
// the machine does not have. Addresses give warnings, because c may be for another machine.
// If there are several problems, the error has one line for each.
//
// To test the data directory, CheckMachine creates a file in it and removes the file again.
func CheckMachine(c *Config) (warnings []string, err error) {
	return checkMachine(c, realEnv(), time.Now())
}

func checkMachine(c *Config, e env, now time.Time) (warnings []string, err error) {
	var errs []error
	if !c.Node.Dev || usesFiles(c.TLS.InternalRPC) || usesFiles(c.TLS.HTTPS) {
		var tlsErr error
		warnings, tlsErr = tlsutil.Check(c.TLSUtil(), now)
		errs = append(errs, tlsErr)
	}
	elsewhere, err := missingAddrs(c, e)
	warnings, errs = append(warnings, elsewhere...), append(errs, err)
	if dir := c.Node.DataDir; dir != "" {
		errs = append(errs, writable("data_dir", dir))
	}
	if f := c.Node.PidFile; f != "" {
		errs = append(errs, parentExists("pid_file", f))
	}
	if f := c.Log.File; f != "" {
		errs = append(errs, parentExists("log_file", f))
	}
	errs = append(errs, checkAuditSinks(c)...)
	for _, s := range c.sockets() {
		if s.unix != "" {
			errs = append(errs, parentExists("addresses", s.unix))
		}
	}
	return warnings, errors.Join(errs...)
}

// ForAnotherMachine reports whether c names addresses that this machine does not have.
func ForAnotherMachine(c *Config) bool {
	missing, _ := missingAddrs(c, realEnv())
	return len(missing) > 0 || c.builder.templateMisses
}

// usesFiles reports whether s names any file. With -dev, certificates are usually only in
// memory.
func usesFiles(s tlsutil.Stanza) bool {
	return s.CAFile != "" || s.CAPath != "" || s.CertFile != "" || s.KeyFile != ""
}

// missingAddrs returns a warning for each address that c listens on and this machine does
// not have.
func missingAddrs(c *Config, e env) (warnings []string, err error) {
	here, err := e.addrs()
	if err != nil {
		return nil, err
	}
	check := func(key string, a netip.Addr) {
		if !a.IsValid() || a.IsUnspecified() || a.IsLoopback() || slices.Contains(here, a.WithZone("")) {
			return
		}
		warnings = append(warnings, fmt.Sprintf("key %q: %s is not an address of this machine, so an agent would not start here", key, a))
	}
	check("bind_addr", c.Network.Bind)
	if c.Network.SerfLAN != c.Network.Bind {
		check("serf_lan", c.Network.SerfLAN)
	}
	if c.Node.Server && c.Network.SerfWAN != c.Network.Bind {
		check("serf_wan", c.Network.SerfWAN)
	}
	for _, a := range c.Network.Client {
		check("client_addr", a)
	}
	for _, name := range []string{"http", "https", "dns", "rpc"} {
		for _, s := range c.sockets() {
			if s.key == "ports."+name && !slices.Contains(c.Network.Client, s.addr.Addr()) {
				check("addresses."+name, s.addr.Addr())
			}
		}
	}
	return warnings, nil
}

// writable returns an error if the agent cannot write to dir. If dir does not exist, it
// only checks that the nearest existing parent is a directory, because the agent creates
// dir when it starts.
func writable(key, dir string) error {
	existing := dir
	info, err := os.Stat(existing)
	for errors.Is(err, os.ErrNotExist) && existing != filepath.Dir(existing) {
		existing = filepath.Dir(existing)
		info, err = os.Stat(existing)
	}
	switch {
	case errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("key %q: %s does not exist", key, dir)
	case err != nil:
		return fmt.Errorf("key %q: %w", key, err)
	case !info.IsDir():
		return fmt.Errorf("key %q: %s is not a directory", key, existing)
	case existing != dir:
		return nil
	}
	f, err := os.CreateTemp(dir, ".check-*")
	if err != nil {
		return fmt.Errorf("key %q: %s cannot be written: %w", key, dir, reason(err))
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// parentExists returns an error if the directory of file does not exist.
func parentExists(key, file string) error {
	dir := filepath.Dir(file)
	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("key %q: the directory of %s: %w", key, file, reason(err))
	}
	if !info.IsDir() {
		return fmt.Errorf("key %q: %s is not a directory", key, dir)
	}
	return nil
}
