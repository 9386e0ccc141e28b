package trust

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/datadir"
	"lictor/agent/trust/enroll"
	"lictor/gossip"
	"lictor/internal/folder"
)

// This file creates a cluster with its own CA. It refuses if the server belongs to a cluster already, or seems meant to join one,
// because two clusters are hard to merge.

// cannotCreate begins the errors of this file.
const cannotCreate = "cannot create a new cluster (authority): "

// CreateCluster makes a server the first of a new cluster, whether or not cfg.CreatesCluster is set. The server's agent may be
// stopped, or may wait in Enroll.
func CreateCluster(ctx context.Context, cfg *EnrollSettings, say func(string)) error {
	errMember := fmt.Errorf(cannotCreate+"the server with data_dir %s already belongs to a cluster", cfg.Self.DataDir)
	if cfg.Enrolled {
		return errMember
	}
	if err := checkNoJoinToken(cfg); err != nil {
		return fmt.Errorf(cannotCreate+"%w", err)
	}
	if err := checkNoCluster(ctx, cfg); err != nil {
		return err
	}
	dir, err := datadir.Open(cfg.stateDir())
	if err != nil {
		return err
	}
	defer dir.Close()
	if cfg.Self.IsMember() {
		return errMember
	}
	return createCluster(cfg, say)
}

func checkNoJoinToken(cfg *EnrollSettings) error {
	if cfg.HasJoinToken && !errors.Is(checkTokenFile(cfg.JoinTokenFile), errNoTokenYet) {
		return errors.New("this server has a join token for another cluster. If it should not join that cluster, delete the token")
	}
	return nil
}

var errOwnCertificate = errors.New("cert_file is set, but the cluster issues its own certificates. Remove the TLS files from the configuration")

// checkFirstServer returns an error if the settings or the data of this server do not suit the first server of a new cluster.
func checkFirstServer(cfg *EnrollSettings) error {
	switch dataDir := cfg.Self.DataDir; {
	case dataDir != "" && folder.HasFiles(filepath.Join(dataDir, "raft")):
		return fmt.Errorf(cannotCreate+"data_dir %s contains data from a server that already belongs to a cluster. Start it without "+
			"authority.enabled, or give this server a new data_dir", dataDir)
	case cfg.CertFile != "":
		return fmt.Errorf(cannotCreate+"%w", errOwnCertificate)
	case cfg.BootstrapExpect > 1:
		return fmt.Errorf(cannotCreate+"bootstrap_expect is %d, but the first server starts alone. Remove the setting, "+
			"and add the other servers with join tokens", cfg.BootstrapExpect)
	case len(cfg.CA.Cert) > 0:
		if _, err := authority.NewWith("", cfg.CA).First(cfg.Self.Trial(authority.ForMembers | authority.ForServices)); err != nil {
			return fmt.Errorf(cannotCreate+"%w", err)
		}
	}
	return nil
}

// checkNoCluster is like checkFirstServer, and also returns an error if a server in retry_join is running.
func checkNoCluster(ctx context.Context, cfg *EnrollSettings) error {
	if err := checkFirstServer(cfg); err != nil {
		return err
	}
	if addr := runningServer(ctx, &cfg.Settings); addr != "" {
		return fmt.Errorf(cannotCreate+"a server is running at %s, which is listed in retry_join. To join its cluster, "+
			"give this server a token from there "+
			"(lictor join-token create -server). To create another cluster, remove that address from retry_join", addr)
	}
	return ctx.Err()
}

// createCluster writes the CA, the gossip key and the certificate of the first server. The caller must have locked data_dir.
func createCluster(cfg *EnrollSettings, say func(string)) error {
	if err := cfg.Self.CreateCluster(clusterOptions(cfg)); err != nil {
		return fmt.Errorf("create the cluster: %w", err)
	}
	say(fmt.Sprintf("Created a new cluster in datacenter %s. It has its own CA, and encrypts gossip and RPC", cfg.Self.Datacenter))
	say("To add an agent, create a join token for it: lictor join-token create (for a server: -server)")
	return nil
}

func clusterOptions(cfg *EnrollSettings) enroll.ClusterOptions {
	key := cfg.GossipKey
	if key == nil {
		key = gossip.NewKey()
	}
	return enroll.ClusterOptions{CA: cfg.CA, GossipKey: key, Lifetime: cfg.CertificateTTL}
}

// serverSearchTimeout limits the search of runningServer.
const serverSearchTimeout = 3 * time.Second

// runningServer returns an address of retry_join whose RPC port is open, or "". It assumes that a server runs behind an open port,
// because an agent without a certificate cannot find out more. Servers that wait for a join token of the new cluster do not listen yet,
// so they are not found.
func runningServer(ctx context.Context, cfg *Settings) string {
	ctx, cancel := context.WithTimeout(ctx, serverSearchTimeout)
	defer cancel()
	list, _ := retryJoinServers(cfg, nil).Find(ctx) // even after an error, list has the fixed addresses of retry_join
	var dialer net.Dialer
	if source := cfg.Source; source.IsValid() {
		dialer.LocalAddr = &net.TCPAddr{IP: source.AsSlice()}
	}
	openAddrs := make([]string, len(list))
	var dialing sync.WaitGroup
	for i, s := range list {
		dialing.Go(func() {
			if conn, err := dialer.DialContext(ctx, "tcp", s.Addr); err == nil {
				conn.Close()
				openAddrs[i] = s.Addr
				cancel()
			}
		})
	}
	dialing.Wait()
	return cmp.Or(openAddrs...)
}
