// Package introtoken verifies the tokens with which client agents ask for their first
// configuration (auto_config). The tokens are JSON Web Tokens (JWT), which a third party
// issues, such as Vault. The settings are those of auto_config.authorization.static.
//
// A token says nothing about its holder except what the assertions compare. Without an
// assertion about ${node}, whoever has a token can use it for any node name.
//
// No error contains any part of a token or of its claims.
package introtoken

import (
	"context"
	"errors"

	"lictor/agent/acl/issuer"
)

// Config says which tokens are valid.
type Config struct {
	issuer.Config // New sets its Names

	// Claims and ListClaims give names to the claims for the assertions: value.NAME and
	// list.NAME. Their keys are names of claims, or JSON pointers.
	Claims, ListClaims map[string]string
	// Assertions are filter expressions. All of them must be true. ${node} stands for the name
	// of the node that asks.
	Assertions []string
}

// names are the keys below auto_config.authorization.static.
var names = issuer.Names{
	PublicKeys: "jwt_validation_pub_keys", JWKSURL: "jwks_url", JWKSCACert: "jwks_ca_cert",
	DiscoveryURL: "oidc_discovery_url", DiscoveryCACert: "oidc_discovery_ca_cert",
	Issuer: "bound_issuer", Audiences: "bound_audiences", Algorithms: "jwt_supported_algs",
	ExpirationLeeway: "expiration_leeway", NotBeforeLeeway: "not_before_leeway",
}

// Verifier verifies tokens. It is safe for concurrent use.
type Verifier struct {
	cfg    Config
	issuer *issuer.Verifier
}

// New checks the settings. It fetches no keys, so it also works while the issuer is down. The error has one line for each problem,
// and each line begins with the name of a key in auto_config.authorization.static.
func New(cfg Config) (*Verifier, error) {
	cfg.Names = names
	v, err := issuer.New(cfg.Config)
	if err := errors.Join(err, cfg.checkAssertions()); err != nil {
		return nil, err
	}
	return &Verifier{cfg, v}, nil
}

// BindsNode reports whether the assertions tie a token to the name of a node, which they do with ${node}.
func (v *Verifier) BindsNode() bool { return v.cfg.BindsNode() }

// Verify returns nil if the token is valid for a node with this name. Otherwise the error says
// what is wrong with it. An *issuer.KeysError means that trying again may help.
func (v *Verifier) Verify(ctx context.Context, token, node string) error {
	claims, err := v.issuer.Claims(ctx, token)
	if err != nil {
		return err
	}
	return v.cfg.assert(claims, node)
}
