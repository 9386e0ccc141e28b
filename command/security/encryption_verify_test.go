package security

import (
	"testing"

	"lictor/command/clitest"
)

func TestEncryptionVerify(t *testing.T) {
	const put = "PUT /v1/operator/encryption/verify"
	const strict = `{"Node":"s1","Datacenter":"dc1","Key":"0123456789abcdef","Strict":true,"Verdict":["Strict: all 1 live members."],"Members":[` +
		`{"Name":"s1","Datacenter":"dc1","Pool":"LAN","Address":"10.0.0.1:8301","Status":"alive","Server":true,"Strict":true,"Checks":[` +
		`{"Probe":"gossip.plaintext","Saw":"refused","OK":true},{"Probe":"gossip.other_key","Saw":"refused","OK":true},{"Probe":"gossip.key","Saw":"answered","OK":true},` +
		`{"Probe":"rpc.tls","Saw":"TLS 1.3","OK":true},{"Probe":"settings","Saw":"strict","OK":true}]}]}`
	const loose = `{"Node":"s1","Strict":false,"Verdict":["Not strict: 1 of 1 live members: c1.dc1."],"Members":[` +
		`{"Name":"c1","Pool":"LAN","Address":"10.0.0.2:8301","Status":"alive","Why":["it accepts plaintext gossip over UDP\u001b[31m"],"Checks":[{"Probe":"gossip.plaintext","Saw":"UDP accepted, TCP refused"}]},` +
		`{"Name":"dead","Pool":"LAN","Address":"10.0.0.3:8301","Status":"failed"}]}`
	const head = "Node  Pool  Address        Status  Plaintext"
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "strict", Args: clitest.Words("encryption verify"), Answers: map[string]string{put: strict}, Asked: []string{put + ` {"LANOnly":false}`},
			Out: head + "  Other key  Our key   HTTP  HTTPS  Settings  Strict\n" +
				"s1    LAN   10.0.0.1:8301  alive   refused    refused    answered  -     -      strict    yes\n" +
				"\nNode  Pool  RPC plaintext  RPC no cert  RPC cert  RPC call  RPC TLS\n" +
				"s1    LAN   -              -            -         -         TLS 1.3\n" +
				"\nTested from s1 with the gossip key 0123456789abcdef.\nStrict: all 1 live members.\n"},
		{Name: "not strict", Args: clitest.Words("encryption verify -lan"), Answers: map[string]string{put: loose}, Status: 1, Asked: []string{put + ` {"LANOnly":true}`},
			Out: head + "                  Other key  Our key  HTTP  HTTPS  Settings  Strict\n" +
				"c1    LAN   10.0.0.2:8301  alive   UDP accepted, TCP refused  -          -        -     -      -         no\n" +
				"dead  LAN   10.0.0.3:8301  failed  -                          -          -        -     -      -         not reachable\n" +
				"\nNot strict:\n  c1 (LAN, 10.0.0.2:8301): it accepts plaintext gossip over UDP\\x1b[31m\n" +
				"\nTested from s1, which has no gossip key.\nNot strict: 1 of 1 live members: c1.dc1.\n"},
		{Name: "JSON", Args: clitest.Words("encryption verify -json"), Answers: map[string]string{put: `{"Node":"s1","Strict":false}`}, Status: 1,
			Out: "{\n  \"Node\": \"s1\",\n  \"Datacenter\": \"\",\n  \"Key\": \"\",\n  \"Strict\": false,\n  \"Verdict\": null,\n  \"Members\": null\n}\n"},
		{Name: "an error", Args: clitest.Words("encryption verify"), Status: 1, ErrOut: "Error verifying the encryption: Unexpected response code: 500 (boom)\n"},
		{Name: "arguments", Args: clitest.Words("encryption verify x"), Status: 1, ErrOut: "~Too many arguments"},
	})
}
