package redact_test

import (
	"encoding/json"
	"reflect"
	"testing"

	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// object returns the JSON object in text.
func object(t *testing.T, text string) map[string]any {
	t.Helper()
	var o map[string]any
	if err := json.Unmarshal([]byte(text), &o); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return o
}

func TestSecretFieldsAreHidden(t *testing.T) {
	for _, name := range []string{
		"PrivateKey", "private_key", "private-key", "SigningKey", "PemKey", "Token", "VaultToken", "session_token", "SecretID", "OIDCClientSecret", "Password", "passphrase",
		"jwt", "JWT", "Jwt", "bearer_jwt", "ServiceAccountJWT", "JWKS", "access_key_id", "secret_access_key", "AccessKey", "api_key", "X-Api-Key",
		"Authorization", "Proxy-Authorization", "Cookie", "Set-Cookie", "Credentials", "EncryptKey", "auth_key",
	} {
		for _, secret := range []any{"s3cret", []byte("s3cret"), 12345} {
			if got := redact.Fields(map[string]any{name: secret})[name]; got != wire.HiddenToken {
				t.Errorf("%s is shown: %v", name, got)
			}
		}
		if got := redact.Fields(map[string]any{name: ""})[name]; got != "" {
			t.Errorf("%s has no value, and is %v", name, got)
		}
	}
	for _, name := range []string{
		"Name", "RootCert", "Address", "RootPKIPath", "token_path", "secret_id_file_path", "KeyFile", "MaxTokenTTL", "JWTValidationPubKeys", "JWKSURL", "KeyAlgorithm", "PrivateKeyType", "PrivateKeyBits",
	} {
		if got := redact.Fields(map[string]any{name: "public"})[name]; got != "public" {
			t.Errorf("%s is hidden", name)
		}
	}
}

func TestSecretsAreHiddenAtEveryDepth(t *testing.T) {
	for name, o := range map[string]struct{ in, want string }{
		"objects in a list": {
			`{"Listeners": [{"Port": 1, "TLS": [{"PrivateKey": "s"}]}, {"Password": "s"}, "text"]}`,
			`{"Listeners": [{"Port": 1, "TLS": [{"PrivateKey": "<hidden>"}]}, {"Password": "<hidden>"}, "text"]}`,
		},
		"names of claims": {
			`{"ClaimMappings": {"token_use": "use"}, "ListClaimMappings": {"https://a/secret_groups": "groups"}}`,
			`{"ClaimMappings": {"token_use": "use"}, "ListClaimMappings": {"https://a/secret_groups": "groups"}}`,
		},
		"a list of secrets": {`{"Tokens": ["a", "b"], "Names": ["a"]}`, `{"Tokens": ["<hidden>", "<hidden>"], "Names": ["a"]}`},
		"an object of secrets": {
			`{"Secrets": {"a": "s", "file": "/a"}, "PrivateKey": {"PemKey": "s", "PemKeyFile": "/key"}}`,
			`{"Secrets": {"a": "<hidden>", "file": "/a"}, "PrivateKey": {"PemKey": "<hidden>", "PemKeyFile": "/key"}}`,
		},
		"how a service checks tokens": {
			`{"JWT": {"Providers": [{"Name": "okta", "VerifyClaims": [{"Path": ["aud"], "Value": "x"}]}]}, "Locations": [{"Cookie": {"Name": "session"}}]}`,
			`{"JWT": {"Providers": [{"Name": "okta", "VerifyClaims": [{"Path": ["aud"], "Value": "x"}]}]}, "Locations": [{"Cookie": {"Name": "session"}}]}`,
		},
		"the login of a CA provider at Vault": {
			`{"AuthMethod": {"Type": "aws", "MountPath": "aws", "Params": {"role": "ca", "jwt": "s", "identity": "s", "pkcs7": "s", "iam_request_headers": "s", "role_id_file_path": "/id"}}}`,
			`{"AuthMethod": {"Type": "aws", "MountPath": "aws", "Params": {"role": "ca", "jwt": "<hidden>", "identity": "<hidden>", "pkcs7": "<hidden>", "iam_request_headers": "<hidden>", "role_id_file_path": "/id"}}}`,
		},
		"headers that a gateway sets": {
			`{"RequestHeaders": {"Set": {"Authorization": "Basic x", "X-Zone": "a"}, "Remove": ["X-B"]}}`,
			`{"RequestHeaders": {"Set": {"Authorization": "<hidden>", "X-Zone": "a"}, "Remove": ["X-B"]}}`,
		},
		"headers that a request must have": {
			`{"HTTP": {"Header": [{"Name": "X-Api-Key", "Exact": "s", "Invert": false}, {"Name": "x-zone", "Exact": "a"}], "QueryParam": [{"Name": "token", "Regex": "s"}]}}`,
			`{"HTTP": {"Header": [{"Name": "X-Api-Key", "Exact": "<hidden>", "Invert": false}, {"Name": "x-zone", "Exact": "a"}], "QueryParam": [{"Name": "token", "Regex": "<hidden>"}]}}`,
		},
		"the user in a URL": {
			`{"Address": "https://user:s@vault:8200/x", "Other": "https://vault:8200/x?a=b", "Mail": "a@b.example"}`,
			`{"Address": "https://hidden@vault:8200/x", "Other": "https://vault:8200/x?a=b", "Mail": "a@b.example"}`,
		},
	} {
		in := object(t, o.in)
		if got, want := redact.Fields(in), object(t, o.want); !reflect.DeepEqual(got, want) {
			t.Errorf("%s:\n got %v\nwant %v", name, got, want)
		}
		if !reflect.DeepEqual(in, object(t, o.in)) {
			t.Errorf("%s: the object itself was changed", name)
		}
	}
}
