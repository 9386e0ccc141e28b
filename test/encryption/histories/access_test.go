package histories

import (
	"crypto/ecdsa"
	"encoding/json"
	"os"
	"path/filepath"
	"syscall"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/test/harness"
)

// This file has Consul's usual production setup: access control that denies, and clients with auto_encrypt or auto_config.

// accessControl has the secrets of such a cluster. The methods flags and prepareForToken accept nil.
type accessControl struct {
	tokenFile          string // with the management token
	introKey           *ecdsa.PrivateKey
	introKeyText       string // the public key in PEM
	refusesAutoEncrypt bool   // the operator has turned off allow_tls
	management         string // the secret of the management token
}

func (h *history) enableAccessControl() {
	key := tokentest.NewKey(h.t)
	file := filepath.Join(h.cluster.Dir, "management-token")
	h.access = &accessControl{tokenFile: file, introKey: key, introKeyText: tokentest.PublicPEM(h.t, key)}
	h.useManagementToken(harness.RootToken)
}

func (h *history) useManagementToken(secret string) {
	h.access.management = secret
	harness.Must(h.t, os.WriteFile(h.access.tokenFile, []byte(secret), 0o600))
	h.cluster.Token(secret)
}

// flags returns the flags that each command needs.
func (a *accessControl) flags() []string {
	if a == nil {
		return nil
	}
	return []string{"-token-file=" + a.tokenFile}
}

func denyByDefault(tokens harness.Keys) harness.Keys {
	return harness.Keys{"enabled": true, "default_policy": "deny", "tokens": tokens}
}

// settings returns the settings that all servers have. Each client has its own.
func (a *accessControl) settings(r role) harness.Keys {
	if r == asClient {
		return nil
	}
	tokens := harness.Keys{"agent": a.management}
	if a.management == harness.RootToken {
		tokens["initial_management"] = a.management
	}
	return harness.Keys{
		"acl":          denyByDefault(tokens),
		"auto_encrypt": harness.Keys{"allow_tls": !a.refusesAutoEncrypt},
		"auto_config": harness.Keys{"authorization": harness.Keys{"enabled": true, "static": harness.Keys{
			"jwt_validation_pub_keys": []string{a.introKeyText}, "jwt_supported_algs": []string{"ES256"},
			"bound_issuer": "vault", "bound_audiences": []string{"dc1"},
			"claim_mappings": harness.Keys{"sub": "node_name"}, "claim_assertions": []string{`value.node_name == "${node}"`},
		}}},
	}
}

// admitAutomatically starts a client with auto_encrypt or auto_config. Its configuration has all its secrets, so a thief gets them too.
func (h *history) admitAutomatically(autoEncrypt bool) *machine {
	server, m := h.presentServers()[0], h.newMember(asClient)
	cas, err := server.Get("/v1/connect/ca/roots?pem=true")
	harness.Must(h.t, err)
	harness.Must(h.t, m.Put(map[string][]byte{"ca.pem": cas}))
	settings := harness.Keys{"ca_file": filepath.Join(m.Dir, "ca.pem")}
	if autoEncrypt {
		h.record("admit %s with auto_encrypt", m.Name)
		m.autoEncrypt = true
		harness.Configure(h.t, m.Agent, settings, harness.VerifyKeys(false, true, true), harness.Keys{"encrypt": h.gossipKeys(server)[0],
			"auto_encrypt": harness.Keys{"tls": true}, "acl": denyByDefault(harness.Keys{"agent": h.createAgentToken(m)})})
	} else {
		h.record("admit %s with auto_config", m.Name)
		intro := tokentest.Sign(h.t, "ES256", h.access.introKey, tokentest.Valid(m.Name, nil))
		harness.Configure(h.t, m.Agent, settings,
			harness.Keys{"auto_config": harness.Keys{"enabled": true, "intro_token": intro, "server_addresses": addresses(h.servers())}})
	}
	h.launch(m, addresses(h.presentServers()))
	m.token.possible = autoEncrypt // it has no row in the roster, so it cannot fetch a gossip key that it has missed
	return m
}

// createAgentToken returns the secret of a new ACL token for the node of a machine.
func (h *history) createAgentToken(m *machine) string {
	var token struct{ SecretID string }
	h.await("an ACL token for "+m.Name, func() error {
		body := `{"NodeIdentities": [{"NodeName": "` + m.Name + `", "Datacenter": "dc1"}]}`
		response, err := h.presentServers()[0].Do("PUT", "/v1/acl/token", []byte(body))
		if err != nil {
			return err
		}
		return json.Unmarshal(response, &token)
	})
	return token.SecretID
}

// replaceAgentToken restarts a client with a new ACL token, because the old one is no longer valid.
func (h *history) replaceAgentToken(m *machine) {
	h.record("give %s a new ACL token", m.Name)
	text, err := json.Marshal(harness.Keys{"acl": denyByDefault(harness.Keys{"agent": h.createAgentToken(m)})})
	harness.Must(h.t, err)
	harness.Must(h.t, os.WriteFile(filepath.Join(m.Dir, "consul.d", "token.json"), text, 0o600))
	h.stop(m, syscall.SIGKILL)
	m.token.logMark = m.Log().Mark()
	h.start(m)
}

// prepareForToken replaces auto_encrypt or auto_config by an ACL token. An agent refuses a join token together with auto_config.
func (a *accessControl) prepareForToken(h *history, m *machine) {
	if a != nil && !m.Server {
		m.autoEncrypt = false
		harness.Configure(h.t, m.Agent, harness.Keys{"acl": denyByDefault(harness.Keys{"agent": h.createAgentToken(m)})})
	}
}
