package enroll

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"lictor/rpc/wire"
)

// accessSettings is the content of acl.json: the ACL settings that a client agent has got from its servers. The JSON names are those
// of a configuration file.
type accessSettings struct {
	PrimaryDatacenter string      `json:"primary_datacenter,omitempty"`
	ACL               aclSettings `json:"acl,omitzero"`
}

type aclSettings struct {
	Enabled    bool   `json:"enabled,omitempty"`
	DownPolicy string `json:"down_policy,omitempty"`
	TokenTTL   string `json:"token_ttl,omitempty"`
	PolicyTTL  string `json:"policy_ttl,omitempty"`
	RoleTTL    string `json:"role_ttl,omitempty"`
	Tokens     struct {
		Agent string `json:"agent,omitempty"`
	} `json:"tokens,omitzero"`
}

// copyFrom updates s with the ACL settings and the agent token in m, a server's answer. If m lacks the settings or the token, that
// part of s stays unchanged.
//
// So s.ACL.Enabled stays true after the servers have turned ACLs off. That does no harm, because an agent permits everything if its
// servers have no access control.
func (s *accessSettings) copyFrom(m *wire.Membership) {
	s.ACL.Tokens.Agent = cmp.Or(m.AgentToken, s.ACL.Tokens.Agent)
	if m.ACL == nil {
		return
	}
	s.PrimaryDatacenter = m.ACL.PrimaryDatacenter
	s.ACL.Enabled, s.ACL.DownPolicy = true, m.ACL.DownPolicy
	s.ACL.TokenTTL, s.ACL.PolicyTTL, s.ACL.RoleTTL = m.ACL.TokenTTL.String(), m.ACL.PolicyTTL.String(), m.ACL.RoleTTL.String()
}

// AgentToken returns the secret of the ACL token that the agent has got from its servers, or "".
func (a Agent) AgentToken() string {
	s, _ := a.readAccess() // a renewal reports a damaged file
	return s.ACL.Tokens.Agent
}

// readAccess reads acl.json. Without that file, the agent has got no access control.
func (a Agent) readAccess() (s accessSettings, err error) {
	text, err := os.ReadFile(a.path(accessName))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s, nil
	case err != nil:
		return s, err
	case json.Unmarshal(text, &s) != nil:
		return s, fmt.Errorf("%s is damaged", a.path(accessName)) // the JSON error is left out, because it may quote the token
	}
	return s, nil
}

// saveAccess writes acl.json, or removes it if s has no settings.
func (a Agent) saveAccess(s accessSettings) error {
	if s == (accessSettings{}) {
		return os.RemoveAll(a.path(accessName))
	}
	text, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	return a.write(accessName, append(text, '\n'))
}
