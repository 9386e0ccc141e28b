package login

import (
	"context"
	"errors"
	"time"

	"lictor/agent/acl/issuer"
)

// names tells package issuer what its settings are called in the Config of an auth method.
var names = issuer.Names{
	PublicKeys: "JWTValidationPubKeys", JWKSURL: "JWKSURL", JWKSCACert: "JWKSCACert",
	DiscoveryURL: "OIDCDiscoveryURL", DiscoveryCACert: "OIDCDiscoveryCACert",
	Issuer: "BoundIssuer", Audiences: "BoundAudiences", Algorithms: "JWTSupportedAlgs",
	ExpirationLeeway: "ExpirationLeeway", NotBeforeLeeway: "NotBeforeLeeway",
}

// jwtLogin verifies JSON Web Tokens (type jwt).
type jwtLogin struct {
	cfg    *tokenConfig
	issuer *issuer.Verifier
}

func (m *Method) useJWT(config map[string]any) error {
	cfg := &tokenConfig{}
	if err := decodeConfig(config, cfg); err != nil {
		return err
	}
	if err := cfg.requireUnset(oidcOnly, m.Type); err != nil {
		return err
	}
	if err := m.useClaims(cfg); err != nil {
		return err
	}
	v, err := issuer.New(issuer.Config{
		PublicKeys: cfg.JWTValidationPubKeys, JWKSURL: cfg.JWKSURL, JWKSCACert: cfg.JWKSCACert,
		DiscoveryURL: cfg.OIDCDiscoveryURL, DiscoveryCACert: cfg.OIDCDiscoveryCACert,
		Issuer: cfg.BoundIssuer, Audiences: cfg.BoundAudiences, Algorithms: cfg.JWTSupportedAlgs,
		ExpirationLeeway: time.Duration(cfg.ExpirationLeeway), NotBeforeLeeway: time.Duration(cfg.NotBeforeLeeway),
		ClockSkewLeeway: time.Duration(cfg.ClockSkewLeeway), Names: names,
	})
	m.source, m.addressKey = &jwtLogin{cfg, v}, names.DiscoveryURL
	if cfg.JWKSURL != "" {
		m.addressKey = names.JWKSURL
	}
	return err
}

// useClaims sets the attributes that identities of the method can have.
func (m *Method) useClaims(cfg *tokenConfig) error {
	m.attributes = attributes{"value": textMap, "list": listMap}
	return errors.Join(
		m.attributes.addClaims("ClaimMappings", "value", oneText, cfg.ClaimMappings),
		m.attributes.addClaims("ListClaimMappings", "list", textList, cfg.ListClaimMappings))
}

func (t *jwtLogin) testSettings(ctx context.Context) error {
	// These two mistakes are refused here and not in New, because New must accept stored methods that have them.
	switch c := t.cfg; {
	case c.JWKSCACert != "" && c.JWKSURL == "":
		return errors.New("Invalid Auth Method: JWKSCACert has no effect without JWKSURL")
	case c.OIDCDiscoveryCACert != "" && c.OIDCDiscoveryURL == "":
		return errors.New("Invalid Auth Method: OIDCDiscoveryCACert has no effect without OIDCDiscoveryURL")
	}
	return t.issuer.Ask(ctx)
}

func (t *jwtLogin) verify(ctx context.Context, bearer string) (*Identity, error) {
	claims, err := t.issuer.Claims(ctx, bearer)
	if err != nil {
		return nil, err
	}
	// Without BoundAudiences, the verifier accepts any audience. But a token with an audience may have been issued for another
	// service, so it is refused.
	if len(t.cfg.BoundAudiences) == 0 && claims["aud"] != nil {
		return nil, &RefusedError{issuer.Audience, "the bearer token is for an audience (aud), and the auth method has no BoundAudiences"}
	}
	return t.cfg.identity(claims)
}

func (c *tokenConfig) identity(claims map[string]any) (*Identity, error) {
	groups, err := issuer.Attributes(claims, c.ClaimMappings, c.ListClaimMappings)
	if err != nil {
		return nil, convertIssuerError(err)
	}
	return &Identity{groups: groups}, nil
}
