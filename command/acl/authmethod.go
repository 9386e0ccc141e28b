package acl

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/internal/text/textfile"
	"lictor/rpc/wire/redact"
)

func aclAuthMethods() *aclKind[api.ACLAuthMethod, *api.ACLAuthMethodListEntry] {
	return &aclKind[api.ACLAuthMethod, *api.ACLAuthMethodListEntry]{
		subcommand: "auth-method", noun: "an auth method",
		idFlag: "name",
		id:     func(m *api.ACLAuthMethod) string { return m.Name },
		create: (*api.ACL).AuthMethodCreate, update: (*api.ACL).AuthMethodUpdate, read: (*api.ACL).AuthMethodRead,
		remove: (*api.ACL).AuthMethodDelete, list: (*api.ACL).AuthMethodList,
		define: defineAuthMethod, required: []string{"name", "type"},
		fixedFields: func(m *api.ACLAuthMethod) *api.ACLAuthMethod { return &api.ACLAuthMethod{Name: m.Name, Type: m.Type} },
		hide:        hideAuthMethod,
		describe:    describeAuthMethod, heading: "Name",
		about: "An auth method lets people and programs log in with a credential from another system, such as a signed JWT. " +
			"Binding rules decide which permissions they get.\n\n" +
			"A JWT's issuer must match BoundIssuer or, if that is not set, OIDCDiscoveryURL. Without JWTSupportedAlgs, any " +
			"algorithm that fits a key is accepted, or only RS256 with OIDCDiscoveryURL. A JWT needs an exp, iat or nbf claim. " +
			"Without exp, it is valid for ExpirationLeeway, 150 seconds by default. With only exp, NotBeforeLeeway can limit how " +
			"early it is valid. The servers refresh the issuer's keys after an hour, and keep the old keys while the issuer is " +
			"down.\n\n" +
			"If an OIDC token lacks a mapped claim, the servers query the provider's UserInfo endpoint. If that fails, rules that " +
			"rely on the claim being absent do not match. The method's TokenNameFormat, such as ci-${value.user}, names the " +
			"tokens that logins create.",
		example: "-name=ci -type=jwt -config=@jwt.json",
		values: complete.Flags{"-type": complete.PredictSet("jwt", "oidc", "kubernetes"),
			"-token-locality": complete.PredictSet("local", "global")},
	}
}

func defineAuthMethod(fs *flag.FlagSet, action aclAction) aclChange[api.ACLAuthMethod] {
	var name, kind string
	if action == forCreate {
		fs.StringVar(&name, "name", "", "`name` of the auth method. It cannot be changed later.")
		fs.StringVar(&kind, "type", "", "`type` of the auth method: jwt, oidc or kubernetes. It cannot be changed later.")
	}
	description := fs.String("description", "", "Free-form `text` that describes the auth method.")
	display := fs.String("display-name", "", "The `name` shown in the web UI.")
	ttl := cli.DurationFlag(fs, "max-token-ttl", 0, "Tokens from this auth method expire after this `duration`.")
	locality := fs.String("token-locality", "", "Create tokens for this datacenter or for all of them: `local` or global.")
	nameFormat := fs.String("token-name-format", "", "Format for the `name` of its tokens. It can contain login attributes, such "+
		"as ${value.user}.")
	config := fs.String("config", "", "Type-specific `settings`, as JSON. @FILE reads them from a file, and - from standard input.")
	// Each of these flags sets one key of the Config of the auth method.
	kubernetes := map[string]*string{
		"Host": fs.String("kubernetes-host", "", "`address` of the Kubernetes API server."),
		"CACert": fs.String("kubernetes-ca-cert", "",
			"CA `certificate` of the Kubernetes API server, in PEM format. @FILE reads it from a file."),
		"ServiceAccountJWT": fs.String("kubernetes-service-account-jwt", "",
			"The `JWT` of a service account with permission to review tokens. It is a secret: prefer @FILE, or - for standard input."),
	}
	return func(in *cli.Invocation, m *api.ACLAuthMethod) error {
		m.Name, m.Type = cmp.Or(name, m.Name), cmp.Or(kind, m.Type)
		cli.SetIfGiven(in, "description", &m.Description, *description)
		cli.SetIfGiven(in, "display-name", &m.DisplayName, *display)
		cli.SetIfGiven(in, "max-token-ttl", &m.MaxTokenTTL, *ttl)
		cli.SetIfGiven(in, "token-locality", &m.TokenLocality, *locality)
		cli.SetIfGiven(in, "token-name-format", &m.TokenNameFormat, *nameFormat)
		if *config != "" {
			text, err := cli.DataArgument(in, *config)
			if err != nil {
				return err
			}
			m.Config = nil
			if err := textfile.Unmarshal(cli.SourceName(*config), text, &m.Config); err != nil {
				return fmt.Errorf("-config is not a JSON object: %w", err)
			}
		}
		for key, value := range kubernetes {
			if *value == "" {
				continue
			}
			if m.Type != "kubernetes" {
				return errors.New("The -kubernetes-* flags only apply to auth methods of type kubernetes")
			}
			text, err := cli.SecretArgument(in, *value)
			if err != nil {
				return fmt.Errorf("Kubernetes %s: %w", key, err)
			}
			if m.Config == nil {
				m.Config = map[string]any{}
			}
			m.Config[key] = text
		}
		return nil
	}
}

func hideAuthMethod(m *api.ACLAuthMethod) { m.Config = redact.Fields(m.Config) }

func describeAuthMethod(d *description, m *api.ACLAuthMethod) {
	d.width = 15 // the column of the labels is as wide as in Consul's output
	inList := d.heading != ""
	if inList {
		d.width = 14
	}
	d.row("Name", m.Name)
	d.row("Type", m.Type)
	d.optional("DisplayName", m.DisplayName)
	d.row("Description", m.Description)
	if m.MaxTokenTTL > 0 {
		d.row("MaxTokenTTL", m.MaxTokenTTL.Round(time.Second).String())
	}
	d.optional("TokenLocality", m.TokenLocality)
	d.metadata(nil, m.CreateIndex, m.ModifyIndex)
	if !inList { // list entries have no configuration
		text, _ := json.MarshalIndent(m.Config, "", "  ") // cannot fail: Config was decoded from JSON
		d.text("Config", string(text))
	}
}
