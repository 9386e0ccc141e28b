package limits

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"time"

	"lictor/test/harness"
)

// This file has the trials for the subject "security".

func (c *cluster) policies() paths {
	return c.largePolicies(func(body object, n int) string {
		body["Rules"] = filled(body["Rules"].(string), n)
		return toJSON(body)
	})
}

// largePolicies creates a policy with as many rules as fit into n bytes of JSON, and a token that needs the last of them. encode
// returns the body of the request.
func (c *cluster) largePolicies(encode func(policy object, n int) string) paths {
	const rule = `key_prefix "teams/app-%07d/" { policy = "write" }`
	var secret string
	create := paths{"rules": func(n int) error {
		api := entrance{agent: c.client}
		rules := fitting(rule, n*len(rule)/len(toJSON(rule+"\n")))
		id, _, err := api.create("PUT", "acl/policy", encode(object{"Name": c.newName(), "Rules": strings.Join(rules, "\n") + rightToCheck}, n))
		if err == nil {
			_, secret, err = api.create("PUT", "acl/token", object{"Policies": []object{{"ID": id}}})
		}
		return err
	}}
	return c.readBack(create, func(int) (string, string) { return withRightToCheck(secret) })
}

// rightToCheck is a rule for the request of withRightToCheck. The client decides on that request, so it must load the token's rules.
const rightToCheck = `agent "c1" { policy = "read" }`

func withRightToCheck(secret string) (path, want string) { return "agent/self?token=" + secret, `"c1"` }

// manyPolicies creates a token with a policy for each of some thousand applications.
func (c *cluster) manyPolicies() paths {
	var links []object
	var secret string
	create := paths{"policies of a token": func(n int) (err error) {
		api := entrance{agent: c.client}
		for len(links) < 2500 {
			id, _, err := api.create("PUT", "acl/policy", object{"Name": c.newName(), "Rules": rightToCheck})
			harness.Must(c.t, err)
			links = append(links, object{"ID": id})
		}
		_, secret, err = api.create("PUT", "acl/token", filled(toJSON(object{"Policies": links}), n))
		return err
	}}
	return c.readBack(create, func(int) (string, string) { return withRightToCheck(secret) })
}

// policiesWith returns all ways to create a policy.
func (c *cluster) policiesWith(policy func(n int) object) paths {
	return joined(
		c.overHTTP("API", func(api entrance, n int) error { return api.send("PUT", "acl/policy", policy(n)) }),
		c.overRPC("ACL.PolicySet", func(n int) object { return object{"Policy": policy(n)} }),
	)
}

func (c *cluster) policyNames() paths {
	return c.readBack(
		c.policiesWith(func(n int) object { return object{"Name": c.newLongName(n)} }),
		func(n int) (string, string) { return "acl/policy/name/" + c.lastLongName(n), c.lastLongName(n) },
	)
}

func (c *cluster) roleNames() paths {
	create := func(what, path, list string, body func(name string) object) paths {
		return c.readBack(
			c.overHTTP(what, func(api entrance, n int) error { return api.send("PUT", path, body(c.newLongName(n))) }),
			func(n int) (string, string) { return list, c.lastLongName(n) },
		)
	}
	return joined(
		create("role", "acl/role", "acl/roles", func(name string) object { return object{"Name": name} }),
		create("auth method", "acl/auth-method", "acl/auth-methods", c.authMethod),
		create("identity", "acl/role", "acl/roles", func(name string) object {
			return object{"Name": c.lastName(), "ServiceIdentities": []object{{"ServiceName": name}}}
		}),
	)
}

func (c *cluster) loginTokens() paths { return refusedWith("more than", c.logins(letters)) }

func (c *cluster) loginMeta() paths {
	var id string
	login := c.overHTTP("login", func(api entrance, n int) (err error) {
		id, _, err = api.create("POST", "acl/login", object{"AuthMethod": "jwt", "BearerToken": c.validWebToken(), "Meta": object{"k": letters(n - 1)}})
		return err
	})
	return c.readBack(login, func(n int) (string, string) { return "acl/token/" + id, letters(n - 1) })
}

// logins returns all ways to log in with a token.
func (c *cluster) logins(token func(n int) string) paths {
	login := func(n int) object { return object{"AuthMethod": "jwt", "BearerToken": token(n)} }
	return joined(
		c.overHTTP("login", func(api entrance, n int) error { return api.send("POST", "acl/login", login(n)) }),
		c.overRPC("ACL.Login", func(n int) object { return object{"Auth": login(n)} }),
	)
}

// webToken returns a JSON Web Token without a valid signature.
func webToken(header, claims any) string { return tokenPart(header) + "." + tokenPart(claims) + ".AA" }

func tokenPart(v any) string { return base64.RawURLEncoding.EncodeToString([]byte(toJSON(v))) }

// validWebToken returns a token that the auth method "jwt" accepts.
func (c *cluster) validWebToken() string {
	text := tokenPart(object{"alg": "ES256"}) + "." + tokenPart(object{"aud": "a", "exp": time.Now().Add(time.Hour).Unix()})
	hash := sha256.Sum256([]byte(text))
	r, s, err := ecdsa.Sign(rand.Reader, c.loginKey, hash[:])
	harness.Must(c.t, err)
	return text + "." + base64.RawURLEncoding.EncodeToString(append(r.FillBytes(make([]byte, 32)), s.FillBytes(make([]byte, 32))...))
}

func (c *cluster) joinTokenUses() paths {
	return c.joinTokens(func(n int) object { return object{"Uses": n} })
}

func (c *cluster) joinTokenDays() paths {
	return c.joinTokens(func(n int) object { return object{"TTL": fmt.Sprint(24*n, "h")} })
}

func (c *cluster) joinTokens(request func(n int) object) paths {
	if c.authority == nil {
		return nil
	}
	return paths{"API": func(n int) error { return entrance{agent: c.authority}.send("PUT", "authority/join-token", request(n)) }}
}

// gossipKeys starts a server of its own, because each key is a query to all members.
func (c *cluster) gossipKeys() paths {
	var server *harness.Agent
	installed := 1
	return c.ifSlow(paths{"API": func(n int) error {
		if server == nil {
			server = harness.NewChecked(c.t).AddServer("keys")
			server.Set(object{"bootstrap": true, "encrypt": harness.GossipKey, "telemetry": metricsForTrials})
			harness.Must(c.t, server.Start())
			c.apart = append(c.apart, server)
			c.t.Cleanup(func() { c.apart = c.apart[:len(c.apart)-1] })
			harness.AwaitLeader(c.t, server)
		}
		for ; installed < n; installed++ {
			if err := (entrance{agent: server}).send("POST", "operator/keyring", object{"Key": fmt.Appendf(nil, "%032d", installed)}); err != nil {
				return err
			}
		}
		return nil
	}})
}

// areaAddresses creates an area whose addresses are unused ones of the test's own network.
func (c *cluster) areaAddresses() paths {
	var id string
	addresses := func(n int) []string { return numbered(c.IP(250)+":2%04d", n) }
	create := paths{"API": func(n int) (err error) {
		id, _, err = entrance{agent: c.client}.create("POST", "operator/area", object{"PeerDatacenter": c.newName(), "RetryJoin": addresses(n)})
		return err
	}}
	return c.readBack(create, func(n int) (string, string) { return "operator/area/" + id, toJSON(addresses(n)) })
}
