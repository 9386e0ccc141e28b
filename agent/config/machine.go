package config

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"lictor/internal/atomicfile"
	"lictor/tlsutil"
)

// CheckMachine finds problems that would otherwise show only when an agent starts with c on
// this machine: invalid certificates, folders that it cannot write to, and addresses that
// the machine does not have. Addresses give warnings, because c may be for another machine.
// If there are several problems, the error has one line for each.
//
// To test a folder, CheckMachine creates something in it and removes that again.
func CheckMachine(c *Config) (warnings []string, err error) {
	return checkMachine(c, realEnv(), time.Now())
}

func checkMachine(c *Config, e env, now time.Time) (warnings []string, err error) {
	var errs []error
	if !c.Node.DevKeys || usesFiles(c.TLS.InternalRPC) || usesFiles(c.TLS.HTTPS) {
		var tlsErr error
		warnings, tlsErr = tlsutil.Check(c.builder.checkableTLS(tlsBeforeJoin(c)), now)
		errs = append(errs, tlsErr)
	}
	addrWarnings, err := missingAddrs(c, e)
	warnings, errs = append(warnings, addrWarnings...), append(errs, err)
	if dir := c.Node.DataDir; dir != "" {
		if err := checkWritable("data_dir", dir); atomicfile.IsDiskFull(err) { // an agent starts there, unless it has something new to store
			warnings = append(warnings, err.Error())
		} else {
			errs = append(errs, err)
		}
	}
	if f := c.Node.PidFile; f != "" {
		errs = append(errs, c.checkFolder("pid_file", f))
	}
	if f := c.Log.File; f != "" {
		errs = append(errs, c.checkFolder("log_file", f))
	}
	errs = append(errs, checkAuditSinks(c)...)
	for _, s := range c.sockets() {
		if s.unix != "" {
			errs = append(errs, c.checkFolder("addresses", s.unix))
		}
	}
	return warnings, errors.Join(errs...)
}

// ForAnotherMachine reports whether c listens on an address that this machine does not have, or has an address template that does
// not find exactly one address here.
func ForAnotherMachine(c *Config) bool {
	missing, _ := missingAddrs(c, realEnv())
	return len(missing) > 0 || c.builder.templateFailed
}

// tlsBeforeJoin returns the TLS settings without those that need a certificate which the agent gets only when it joins.
func tlsBeforeJoin(c *Config) tlsutil.Config {
	tc := c.TLSUtil()
	if !c.Member.Wanted() {
		return tc
	}
	for _, s := range []*tlsutil.Stanza{&tc.InternalRPC, &tc.HTTPS} {
		if s.CertFile == "" {
			s.VerifyIncoming, s.VerifyOutgoing, s.VerifyServerHostname = false, false, false
		}
	}
	tc.ServesHTTPS = tc.ServesHTTPS && tc.HTTPS.CertFile != ""
	return tc
}

// checkableTLS returns tc without the settings that cannot be checked in a part of a configuration. The builder has listed the files that
// they lack in Config.Missing.
func (b *builder) checkableTLS(tc tlsutil.Config) tlsutil.Config {
	if !b.env.isPart {
		return tc
	}
	for _, s := range []*tlsutil.Stanza{&tc.InternalRPC, &tc.HTTPS} {
		if s.CertFile == "" || s.KeyFile == "" {
			s.CertFile, s.KeyFile, s.VerifyIncoming = "", "", false
		}
		if s.CAFile == "" && s.CAPath == "" {
			s.VerifyIncoming, s.VerifyOutgoing, s.VerifyServerHostname = false, false, false
		}
	}
	if b.mayBeElsewhere("datacenter") { // a certificate with another name then causes only a warning
		tc.InternalRPC.VerifyServerHostname = false
	}
	return tc
}

// usesFiles reports whether s names any file. With -dev, certificates are usually only in
// memory.
func usesFiles(s tlsutil.Stanza) bool {
	return s.CAFile != "" || s.CAPath != "" || s.CertFile != "" || s.KeyFile != ""
}

// missingAddrs returns a warning for each address that c listens on and this machine does
// not have.
func missingAddrs(c *Config, e env) (warnings []string, err error) {
	localAddrs, err := e.addrs()
	if err != nil {
		return nil, err
	}
	check := func(key string, a netip.Addr) {
		isLocal := slices.ContainsFunc(localAddrs, func(local interfaceAddr) bool { return local.Addr == a.WithZone("") })
		if !a.IsValid() || a.IsUnspecified() || a.IsLoopback() || isLocal {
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

// checkWritable returns an error if the agent cannot write to dir. If dir does not exist, it only checks that the nearest existing
// parent is a directory, because the agent creates dir when it starts.
func checkWritable(key, dir string) error {
	if existing, err := nearestFolder(key, dir); err != nil || existing != dir {
		return err
	}
	f, err := os.CreateTemp(dir, ".check-*")
	if err != nil {
		return fmt.Errorf("key %q: %s cannot be written: %w", key, dir, withoutPath(err))
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// checkFolder returns an error if the folder of a file is missing, and the agent could not create it.
func (c *Config) checkFolder(key, file string) error {
	dir := filepath.Dir(file)
	existing, err := nearestFolder(key, dir)
	if err != nil || existing == dir {
		return err
	}
	if relative, err := filepath.Rel(c.Node.DataDir, dir); c.Node.DataDir != "" && err == nil && filepath.IsLocal(relative) {
		return nil // the check of data_dir covers it
	}
	trial, err := os.MkdirTemp(existing, ".check-*")
	if err != nil {
		return fmt.Errorf("key %q: the folder %s does not exist, and this user cannot create it: %w", key, dir, withoutPath(err))
	}
	return os.Remove(trial)
}

// nearestFolder returns dir, or the nearest of its parents that exists. It returns an error if that is no directory.
func nearestFolder(key, dir string) (string, error) {
	existing := dir
	info, err := os.Stat(existing)
	for errors.Is(err, os.ErrNotExist) && existing != filepath.Dir(existing) {
		existing = filepath.Dir(existing)
		info, err = os.Stat(existing)
	}
	switch {
	case errors.Is(err, os.ErrNotExist):
		return "", fmt.Errorf("key %q: %s does not exist", key, dir)
	case err != nil:
		return "", fmt.Errorf("key %q: %w", key, err)
	case !info.IsDir():
		return "", fmt.Errorf("key %q: %s is not a directory", key, existing)
	}
	return existing, nil
}
