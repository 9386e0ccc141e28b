package apijson

import "lictor/rpc/wire"

// This file has the objects of access control whose JSON differs from that of their type on the wire.

// Token is a token with the time of its last use.
type Token struct {
	*wire.ACLToken
	wire.ACLTokenUse
	Rules  string `json:",omitempty"` // only a legacy token has rules of its own
	Legacy bool   `json:",omitempty"`
}

// TokenOf returns a token as the API shows it.
func TokenOf(t *wire.ACLToken, use wire.ACLTokenUse) Token { return Token{t, use, t.Rules, t.Legacy()} }

// appendListedPolicy appends a policy without its rules.
func appendListedPolicy(b []byte, p *wire.ACLPolicy) []byte {
	b = AppendField(b, `{"ID":`, p.ID)
	b = AppendField(b, `,"Name":`, p.Name)
	b = AppendField(b, `,"Description":`, p.Description)
	b = appendListOr(append(b, `,"Datacenters":`...), p.Datacenters, `null`, appendString)
	b = appendBytes(append(b, `,"Hash":`...), p.Hash)
	return appendIndexes(b, &p.RaftIndex)
}

// authMethodSummary is an auth method without its configuration.
type authMethodSummary struct {
	MaxTokenTTL     string `json:",omitempty"`
	Name            string
	Type            string
	DisplayName     string `json:",omitempty"`
	Description     string `json:",omitempty"`
	TokenLocality   string `json:",omitempty"`
	TokenNameFormat string `json:",omitempty"`
}

func summaryOf(m *wire.ACLAuthMethod) authMethodSummary {
	s := authMethodSummary{
		Name: m.Name, Type: m.Type, DisplayName: m.DisplayName, Description: m.Description,
		TokenLocality: m.TokenLocality, TokenNameFormat: m.TokenNameFormat,
	}
	if m.MaxTokenTTL != 0 {
		s.MaxTokenTTL = m.MaxTokenTTL.String()
	}
	return s
}

// AuthMethod returns an auth method as the API shows it.
func AuthMethod(m *wire.ACLAuthMethod) any {
	return struct {
		authMethodSummary
		Config map[string]any
		wire.RaftIndex
	}{summaryOf(m), m.Config, m.RaftIndex}
}

func appendListedAuthMethod(b []byte, m *wire.ACLAuthMethod) []byte {
	return AppendJSON(b, struct {
		authMethodSummary
		wire.RaftIndex
	}{summaryOf(m), m.RaftIndex})
}
