package security

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lictor/agent/config"
	"lictor/agent/trust/enroll"
	"lictor/command/clitest"
	"lictor/gossip"
	rpcprobe "lictor/rpc/probe"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// rpcPort runs an RPC server with these settings until the test ends, and returns its address.
func rpcPort(t *testing.T, s tlsutil.Stanza) string {
	t.Helper()
	conf, err := tlsutil.New(tlsutil.Config{InternalRPC: s, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	srv, err := rpcserver.New(rpcserver.Config{TLS: conf, Table: rpcserver.Table{
		"Status.Ping": {Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error { return nil }},
	}})
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- srv.Serve(ctx, ln) }()
	t.Cleanup(func() { cancel(); <-done })
	return ln.Addr().String()
}

func TestTLSCheck(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, args := range []string{"tls ca create", "tls cert create -server", "tls cert create -client"} {
		if got := clitest.Run(t, nil, nil, strings.Fields(args)...); got.Status != 0 {
			t.Fatalf("%s: %+v", args, got)
		}
	}
	const tlsKeys = `ca_file = "consul-agent-ca.pem"
cert_file = "consul-client-dc1-0.pem"
key_file = "consul-client-dc1-0-key.pem"
`
	for name, text := range map[string]string{
		"strict.hcl": tlsKeys + "verify_incoming = true\nverify_outgoing = true\nverify_server_hostname = true\n",
		"ready.hcl":  tlsKeys,
		"plain.hcl":  "datacenter = \"dc1\"\n",
		"auto.hcl":   `ca_file = "consul-agent-ca.pem" retry_join = ["127.0.0.1"] auto_encrypt { tls = true }`,
		"broken.hcl": "ca_file = \"nowhere.pem\"\n",
	} {
		if err := os.WriteFile(name, []byte("data_dir = \"data\"\nbind_addr = \"127.0.0.1\"\n"+text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	material := tlsutil.Stanza{CAFile: "consul-agent-ca.pem", CertFile: "consul-server-dc1-0.pem", KeyFile: "consul-server-dc1-0-key.pem"}
	demanding := material
	demanding.VerifyIncoming, demanding.VerifyOutgoing, demanding.VerifyServerHostname = true, true, true
	strict, ready, plain := rpcPort(t, demanding), rpcPort(t, material), rpcPort(t, tlsutil.Stanza{})
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	dead.Close()

	const flags = "-ca-file consul-agent-ca.pem -cert-file consul-client-dc1-0.pem -key-file consul-client-dc1-0-key.pem "
	for _, row := range []struct {
		name, args string
		status     int
		out        []string
		errOut     string
	}{
		{"strict with strict", "-config-file strict.hcl " + strict, 0, []string{": RPC port", "Plaintext: ", " refused", "TLS 1.3", "accepted", "server of dc1", "Days left", "364",
			"verify_incoming         there  yes     a connection", "can connect.\n"}, ""},
		{"ready with strict", "-config-file ready.hcl " + strict, 0, []string{"can connect."}, ""},
		{"plain with strict", "-config-file plain.hcl " + strict, 2, []string{"Without a certificate:  refused", "NO: "}, "cannot connect: it refuses plaintext"},
		{"strict with plain", "-config-file strict.hcl " + plain, 2, []string{"Plaintext:              ACCEPTED", "TLS:                    no"}, "cannot connect: it does not support TLS"},
		{"plain with plain", "-config-file plain.hcl " + plain, 0, []string{"ACCEPTED", "can connect. It could NOT connect with verify_outgoing here, or verify_server_hostname here, or verify_incoming there: "}, ""},
		{"strict with ready", "-config-file strict.hcl " + ready, 0, []string{"ACCEPTED", "Without a certificate:  accepted"}, ""},
		{"flags", flags + strict, 0, []string{"can connect."}, ""},
		{"flags, another datacenter", flags + "-dc dc2 " + strict, 2, []string{"Valid for the name:     server.dc2.consul: NO: "}, `the required name "server.dc2.consul"`},
		{"flags, another name", flags + "-server-name localhost " + strict, 0, []string{"Valid for the name:     localhost: yes"}, ""},
		{"flags, no certificate", "-ca-file consul-agent-ca.pem " + strict, 2, []string{"Our certificate:        none to show"}, "requires a certificate (verify_incoming), but we presented none"},
		{"auto_encrypt", "-config-file auto.hcl " + strict, 2, nil, "this command does not request one"},
		{"nobody", flags + dead.Addr().String(), 3, []string{": nothing answers"}, "connection refused"},
		{"RPC as HTTPS", flags + "-https " + strict, 3, []string{": RPC port"}, "it is an RPC port"},
		{"no address", "", 1, nil, "Specify one address"},
		{"a bad address", "a:b:c", 1, nil, "use host or host:port"},
		{"a bad configuration", "-config-file broken.hcl " + strict, 1, nil, "nowhere.pem"},
	} {
		t.Run(row.name, func(t *testing.T) {
			got := clitest.Run(t, nil, nil, append([]string{"tls", "check"}, strings.Fields(row.args)...)...)
			if got.Status != row.status || !strings.Contains(got.ErrOut, row.errOut) || row.errOut == "" && got.ErrOut != "" {
				t.Errorf("status %d, want %d\n%s\n%s", got.Status, row.status, got.Out, got.ErrOut)
			}
			for _, part := range row.out {
				if !strings.Contains(got.Out, part) {
					t.Errorf("no %q in\n%s", part, got.Out)
				}
			}
		})
	}

	got := clitest.Run(t, nil, nil, append([]string{"tls", "check", "-json"}, strings.Fields(flags+strict)...)...)
	var r rpcprobe.Result
	if err := json.Unmarshal([]byte(got.Out), &r); err != nil || got.Status != 0 || !r.Usable || !r.RequiresCert || r.Behind != rpcprobe.BehindRPC || len(r.Chain) != 1 {
		t.Errorf("%v: %+v", err, got)
	}
}

func TestAddressesWithoutPort(t *testing.T) {
	for in, want := range map[string]string{
		"10.0.0.1": "10.0.0.1:8300", "10.0.0.1:1": "10.0.0.1:1", "::1": "[::1]:8300", "[::1]": "[::1]:8300", "[::1]:2": "[::1]:2", "web": "web:8300", "web:3": "web:3",
		":4": "", "a:b:c": "", "web:": "",
	} {
		if got, err := withPort(in, serverPort); got != want || (err == nil) != (want != "") {
			t.Errorf("%s: %q, %v; want %q", in, got, err, want)
		}
	}
}

// -days checks every certificate in a file, for example a CA that expires before a
// certificate that it signed.
func TestInspectDaysOfAChain(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, args := range []string{"tls ca create -days=20", "tls cert create -server -days=15"} {
		if got := clitest.Run(t, nil, nil, strings.Fields(args)...); got.Status != 0 {
			t.Fatalf("%s: %+v", args, got)
		}
	}
	ca, err := os.ReadFile("consul-agent-ca.pem")
	if err != nil {
		t.Fatal(err)
	}
	long, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 400})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("both.pem", append(long.Cert, ca...), 0o600); err != nil {
		t.Fatal(err)
	}
	for args, status := range map[string]int{
		"-days 30 both.pem": 1, "-days 10 both.pem": 0,
		"-days 16 consul-server-dc1-0.pem": 1, "-days 10 consul-server-dc1-0.pem": 0,
		"-days 30 consul-agent-ca.pem": 1, "both.pem": 0,
	} {
		got := clitest.Run(t, nil, nil, append([]string{"tls", "cert", "inspect"}, strings.Fields(args)...)...)
		if got.Status != status || (status == 1) != strings.Contains(got.ErrOut, "expires within") {
			t.Errorf("%s: status %d, want %d: %s", args, got.Status, status, got.ErrOut)
		}
	}
}

// The guide recommends "inspect *.pem". In a folder of certificates, that includes private
// keys.
func TestInspectSkipsKeys(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, args := range []string{"tls ca create", "tls cert create -server"} {
		if got := clitest.Run(t, nil, nil, strings.Fields(args)...); got.Status != 0 {
			t.Fatalf("%s: %+v", args, got)
		}
	}
	all, err := filepath.Glob("*.pem")
	if err != nil || len(all) != 4 {
		t.Fatalf("%q, %v", all, err)
	}
	got := clitest.Run(t, nil, nil, append([]string{"tls", "cert", "inspect", "-days", "30"}, all...)...)
	if got.Status != 0 || got.ErrOut != "" || strings.Count(got.Out, "a private key: skipped") != 2 || strings.Count(got.Out, "Serial:") != 2 {
		t.Errorf("%+v", got)
	}
}

func TestInspectRefusesWhatAgentsRefuse(t *testing.T) {
	t.Chdir(filepath.Join("..", "..", "tlsutil", "testdata", "keytypes"))
	for file, refusal := range map[string]string{
		"rsa-pss.pem": "(RSA-PSS)", "rsa-pss.key": "(RSA-PSS)", "rsa-pss-ca.pem": "(RSA-PSS)", "by-sha1.pem": "SHA1",
		"ml-dsa-default.key": "openssl pkey", "ml-dsa-converted.key": "", "ml-dsa-65.pem": "", "ed25519.pem": "",
	} {
		got := clitest.Run(t, nil, nil, "tls", "cert", "inspect", file)
		isRefused := got.Status == 1 && strings.Contains(got.ErrOut, refusal) && !strings.Contains(got.Out, "accepted")
		if refusal == "" && got.Status != 0 || refusal != "" && !isRefused {
			t.Errorf("%s: %+v", file, got)
		}
	}
}

// An agent has the certificate and the settings that its cluster gave it in data_dir, and not in its configuration files.
func TestTLSCheckAsAMember(t *testing.T) {
	t.Chdir(t.TempDir())
	self := enroll.Agent{DataDir: "data", Node: "s1", Server: true, Datacenter: "dc1", Domain: "consul"}
	if err := self.CreateCluster(enroll.ClusterOptions{GossipKey: gossip.NewKey(), Lifetime: time.Hour}); err != nil {
		t.Fatal(err)
	}
	strict := rpcPort(t, tlsutil.Stanza{
		CAFile: filepath.Join("data", "authority", "roots.pem"), CertFile: self.CertFile(), KeyFile: self.CertFile(),
		VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
	})
	plain := rpcPort(t, tlsutil.Stanza{})
	// A folder in the place of the membership file stands for a file that the user may not read. Root may read every file.
	if err := os.MkdirAll(config.MembershipFile("unreadable"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Dir(config.MembershipFile("damaged")), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(config.MembershipFile("damaged"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		name, dataDir, addr string
		status              int
		errOut              string
	}{
		{"a member with a strict server", "data", strict, 0, ""},
		{"a member with a plaintext server", "data", plain, 2, "it does not support TLS"},
		{"no member", "empty", strict, 2, "it refuses plaintext"},
		{"a data_dir that cannot be read", "unreadable", plain, 0, "as the agent's user"},
		{"a damaged membership file", "damaged", plain, 1, "member.json"},
	} {
		t.Run(row.name, func(t *testing.T) {
			if err := os.WriteFile("agent.hcl", fmt.Appendf(nil, "server = true\ndata_dir = %q\n", row.dataDir), 0o600); err != nil {
				t.Fatal(err)
			}
			got := clitest.Run(t, nil, nil, "tls", "check", "-config-file=agent.hcl", row.addr)
			if got.Status != row.status || !strings.Contains(got.ErrOut, row.errOut) {
				t.Errorf("status %d, want %d and %q\n%s\n%s", got.Status, row.status, row.errOut, got.Out, got.ErrOut)
			}
		})
	}
}
