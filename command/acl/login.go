package acl

import (
	"flag"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/internal/text/shell"
)

var loginCommand = &cli.Command{
	Name:    "login",
	Summary: "Exchange a credential from another system for a token",
	About: "Logs in with an auth method (see acl auth-method), and writes the new token's secret to a file that only you can read. Use " +
		"the token with -token-file, and delete it with logout.\n" +
		"Programs pass a credential in a file, such as a signed JWT. With -type=oidc, a person logs in with a browser.",
	Example: "login -method=ci -bearer-token-file=jwt -token-sink-file=token\nlogin -type=oidc -method=people " +
		"-token-sink-file=token\nlogout -token-file=token",
	Reaches:    cli.TheServers,
	FlagValues: complete.Flags{"-type": complete.PredictSet("jwt", "kubernetes", typeOIDC)},
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &loginOptions{}
		fs.StringVar(&o.method, "method", "", "`name` of the auth method.")
		fs.StringVar(&o.kind, "type", "", "`type` of the auth method. Required only for oidc.")
		fs.StringVar(&o.credentialFile, "bearer-token-file", "", "`file` that contains the credential, such as a signed JWT.")
		fs.StringVar(&o.sink, "token-sink-file", "", "`file` to write the new token's secret to.")
		fs.StringVar(&o.callback, "oidc-callback-listen-addr", "localhost:8550",
			"`address` on which this command listens for the browser. The auth method must allow http://ADDRESS"+callbackPath+
				" in AllowedRedirectURIs.")
		fs.Var(&o.meta, "meta", "Metadata for the token's description, as `key=value`. May be given several times.")
		return o.login
	},
}

// typeOIDC is the type of the auth methods with which people log in.
const typeOIDC = "oidc"

type loginOptions struct {
	method, kind, credentialFile, sink, callback string
	meta                                         cli.PairsFlag
}

func (o *loginOptions) login(in *cli.Invocation) int {
	required := []struct{ name, value string }{{"method", o.method}, {"token-sink-file", o.sink}, {"bearer-token-file", o.credentialFile}}
	if o.kind == typeOIDC {
		required = required[:2] // a login with a browser needs no -bearer-token-file
	}
	for _, f := range required {
		if f.value == "" {
			return in.Misuse("Missing required '-%s' flag", f.name)
		}
	}
	var t *api.ACLToken
	var err error
	if o.kind == typeOIDC {
		t, err = o.loginWithBrowser(in)
	} else {
		var credential string
		if credential, err = cli.ReadSecret(o.credentialFile); err != nil {
			return in.Fail("Error reading the credential: %s", err)
		}
		t, _, err = in.API().ACL().Login(&api.ACLLoginParams{AuthMethod: o.method, BearerToken: credential, Meta: o.meta}, nil)
	}
	if err != nil {
		return in.Fail("Error logging in: %s", err)
	}
	if err := in.WriteToken(o.sink, t.SecretID); err != nil {
		// The secret is lost, so the user could never log this token out. Log it out now.
		if _, logoutErr := in.API().ACL().Logout(&api.WriteOptions{Token: t.SecretID}); logoutErr != nil {
			return in.Fail("Error writing the token: %s\nThe token %s still exists. To delete it: %s acl token delete -accessor-id=%s",
				err, t.AccessorID, cli.Program, shell.Word(t.AccessorID))
		}
		return in.Fail("Error writing the token: %s", err)
	}
	return 0
}

var logoutCommand = &cli.Command{
	Name:    "logout",
	Summary: "Delete a token that login created",
	About:   "Deletes the token that this command uses. The token must have been created by login. The command prints nothing.",
	Example: "logout -token-file=token",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		fs.Bool("open-browser", false, "accepted, without effect")
		return func(in *cli.Invocation) int {
			if _, err := in.API().ACL().Logout(nil); err != nil {
				return in.Fail("Error destroying token: %s", err)
			}
			return 0
		}
	},
}
