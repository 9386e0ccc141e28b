package apijson

import (
	"strconv"
	"time"

	"lictor/rpc/wire"
)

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

// appendToken appends the JSON of TokenOf. Lists of tokens are long, so it encodes the usual token without reflection.
func appendToken(b []byte, t *wire.ACLToken, use wire.ACLTokenUse) []byte {
	if len(t.TemplatedPolicies) > 0 || t.ExpirationTTL != 0 || t.Legacy() {
		return AppendJSON(b, TokenOf(t, use))
	}
	b = AppendField(b, `{"AccessorID":`, t.AccessorID)
	b = AppendField(b, `,"SecretID":`, t.SecretID)
	if t.Name != "" {
		b = AppendField(b, `,"Name":`, t.Name)
	}
	b = AppendField(b, `,"Description":`, t.Description)
	b = appendUnlessEmpty(b, `,"Policies":`, t.Policies, appendLink)
	b = appendUnlessEmpty(b, `,"Roles":`, t.Roles, appendLink)
	b = appendUnlessEmpty(b, `,"ServiceIdentities":`, t.ServiceIdentities, AppendJSON)
	b = appendUnlessEmpty(b, `,"NodeIdentities":`, t.NodeIdentities, AppendJSON)
	b = strconv.AppendBool(append(b, `,"Local":`...), t.Local)
	if t.AuthMethod != "" {
		b = AppendField(b, `,"AuthMethod":`, t.AuthMethod)
	}
	if t.ExpirationTime != nil {
		b = appendTime(b, `,"ExpirationTime":`, *t.ExpirationTime)
	}
	b = appendTime(b, `,"CreateTime":`, t.CreateTime)
	b = appendBytes(append(b, `,"Hash":`...), t.Hash)
	b = AppendUint(b, `,"CreateIndex":`, t.CreateIndex)
	b = AppendUint(b, `,"ModifyIndex":`, t.ModifyIndex)
	if !use.LastUsed.IsZero() {
		b = appendTime(b, `,"LastUsed":`, use.LastUsed)
	}
	if !use.UsesKnownSince.IsZero() {
		b = appendTime(b, `,"UsesKnownSince":`, use.UsesKnownSince)
	}
	return append(b, '}')
}

func appendUnlessEmpty[T any](b []byte, name string, list []T, appendItem func([]byte, T) []byte) []byte {
	if len(list) == 0 {
		return b
	}
	return AppendList(append(b, name...), list, appendItem)
}

func appendLink(b []byte, l wire.ACLLink) []byte {
	return append(AppendField(AppendField(b, `{"ID":`, l.ID), `,"Name":`, l.Name), '}')
}

func appendTime(b []byte, name string, t time.Time) []byte {
	return append(t.AppendFormat(append(append(b, name...), '"'), time.RFC3339Nano), '"')
}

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
