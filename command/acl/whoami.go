package acl

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/agent/acl"
	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

var aclWhoamiCommand = &cli.Command{
	Name:    "acl whoami",
	Summary: "Show which token you are using, and its permissions",
	About: "Prints the token that commands use here, where it comes from, and its policies, roles and identities, but not its secret. " +
		"The last lines show which kinds of objects the token can read and write, unless a rule for a specific object says otherwise. " +
		"To check one object, use acl check.",
	Example: "acl whoami\nacl whoami -token-file=token",
	Reaches: cli.TheServers,
	Action: func(in *cli.Invocation) int {
		t, err := tokenInUse(in)
		if err != nil {
			return in.Fail("Error reading the token%s: %s", tokenOrigin(in.API()), err)
		}
		return in.Print(strings.TrimSuffix(whoamiText(in.API(), t), "\n"))
	},
}

// tokenInUse returns the token whose rights the command has. If neither the command nor the agent has a token, that is the anonymous
// token, which the API shows only to a caller who names it.
func tokenInUse(in *cli.Invocation) (*api.ACLToken, error) {
	c, options := in.API(), in.QueryOptions()
	t, _, err := c.ACL().TokenReadSelf(options)
	if c.TokenFrom != "" || cli.StatusCode(err) != http.StatusForbidden {
		return t, err
	}
	// An unknown default token of the agent gets the same refusal. Unlike the anonymous token, it cannot ask for its rights.
	if _, refusal := overallRights(c); cli.StatusCode(refusal) == http.StatusForbidden {
		return nil, err
	}
	options.Token = wire.ACLAnonymousSecret
	t, _, err = c.ACL().TokenReadSelf(options)
	return t, err
}

// tokenOrigin returns where the client's token comes from, for the end of a phrase.
func tokenOrigin(c *cli.HTTPClient) string {
	if c.TokenFrom == "" {
		return ""
	}
	return " from " + c.TokenFrom
}

func whoamiText(c *cli.HTTPClient, t *api.ACLToken) string {
	d := &description{width: 18}
	d.row("AccessorID", t.AccessorID)
	d.row("Description", t.Description)
	switch {
	case c.TokenFrom != "":
		d.row("Comes from", c.TokenFrom)
	case t.AccessorID == wire.ACLAnonymousAccessor:
		d.row("Comes from", "nowhere: you gave no token, and the agent has no default token")
	default:
		d.row("Comes from", "the agent: it is its default token, because you gave none")
	}
	d.optional("Auth Method", t.AuthMethod)
	if t.ExpirationTime != nil && !t.ExpirationTime.IsZero() {
		d.row("Expiration Time", fmt.Sprint(*t.ExpirationTime))
	}
	d.rights(tokenRights(t))
	if resourcesByLevel, err := overallRights(c); err == nil {
		d.optional("May write", strings.Join(resourcesByLevel[acl.Write], ", "))
		d.optional("May read", strings.Join(resourcesByLevel[acl.Read], ", "))
		if len(resourcesByLevel) == 0 {
			d.row("May use", "only the objects that its rules name")
		}
	}
	return d.String()
}

// overallRights returns the names of the resources that the token may write, and those that it may only read, where no rule
// for a specific object applies.
func overallRights(h *cli.HTTPClient) (map[acl.Level][]string, error) {
	var questions []question
	for _, r := range resourceNames() {
		questions = append(questions, question{Resource: r, Access: acl.Write.String()}, question{Resource: r, Access: acl.Read.String()})
	}
	answers, err := authorize(h, questions)
	if err != nil {
		return nil, err
	}
	resourcesByLevel := map[acl.Level][]string{}
	// For each resource, the answer for write comes before the answer for read. A resource is listed only for the first answer
	// that allows it.
	lastListed := ""
	for _, a := range answers {
		if a.Allow && a.Resource != lastListed {
			level := acl.ParseLevel(a.Access)
			resourcesByLevel[level] = append(resourcesByLevel[level], a.Resource)
			lastListed = a.Resource
		}
	}
	return resourcesByLevel, nil
}

// question asks whether the token may do something. See wire.ACLAuthorization for the answer.
type question struct {
	Resource string
	Segment  string `json:",omitempty"` // the name of the object, such as a KV key or a service
	Access   string
}

// authorize asks the servers what the token may do. The answers are in the order of the
// questions.
func authorize(h *cli.HTTPClient, questions []question) ([]wire.ACLAuthorization, error) {
	post := cli.WithAlteration(func(r *http.Request) { r.Method = http.MethodPost }) // the API module cannot POST to an arbitrary path
	var answers []wire.ACLAuthorization
	_, err := h.Raw().Write("/v1/internal/acl/authorize", questions, &answers, new(api.WriteOptions).WithContext(post))
	if err == nil && len(answers) != len(questions) {
		err = fmt.Errorf("got %s for %s", plural.Count(len(answers), "answer"), plural.Count(len(questions), "question"))
	}
	return answers, err
}

var aclCheckCommand = &cli.Command{
	Name:    "acl check",
	Args:    "RESOURCE:ACCESS [NAME]",
	Summary: "Check whether a token has a permission, and why",
	About: "Shows whether the token has a permission, and which policy rule decides that. The exit status is 0 if access is " +
		"allowed, 2 if it is denied, and 1 if an error occurs.\n" +
		"RESOURCE is one of " + strings.Join(resourceNames(), ", ") + ". ACCESS is read, write or, for keys, list. " +
		"NAME is the name of the object. For a session, it is the name of the node.",
	Example:    "acl check key:write app/db\nacl check -token-file=token service:write web\nacl check operator:read",
	Reaches:    cli.TheServers,
	Positional: complete.PredictSet(resourceNames()...),
	Takes:      cli.Between(1, 2, "Specify a permission and a name, such as key:write app/db"),
	Action: func(in *cli.Invocation) int {
		q, problem := parseQuestion(in.Args)
		if problem != "" {
			return in.Misuse("%s", problem)
		}
		answers, err := authorize(in.API(), []question{q})
		if err != nil {
			return in.Fail("Error checking the token%s: %s", tokenOrigin(in.API()), err)
		}
		in.UI.Output(cli.Escape(explainDecision(answers[0])))
		if !answers[0].Allow {
			return 2
		}
		return 0
	},
}

func resourceNames() []string {
	var names []string
	for r := acl.ACL; r <= acl.Session; r++ {
		names = append(names, r.String())
	}
	return names
}

// parseQuestion parses arguments such as "key:write app/db". If the arguments are invalid, problem says why.
func parseQuestion(args []string) (q question, problem string) {
	resource, access, _ := strings.Cut(args[0], ":")
	r, level := acl.ParseResource(resource), acl.ParseLevel(access)
	switch {
	case r == 0: // ParseResource does not know the name
		return q, fmt.Sprintf("Unknown resource %q: use one of %s", resource, strings.Join(resourceNames(), ", "))
	case level <= acl.Deny, level == acl.List && r != acl.Key: // only keys can be listed
		return q, fmt.Sprintf("Unknown access %q: use %s:read or %s:write", access, r, r)
	case r.Named() && len(args) == 1:
		return q, fmt.Sprintf("Specify the name of the %s too", r)
	case !r.Named() && len(args) == 2:
		return q, fmt.Sprintf("The %s:%s permission does not apply to a specific object: remove %q", r, level, args[1])
	}
	q = question{Resource: r.String(), Access: level.String()}
	if r.Named() {
		q.Segment = args[1]
	}
	return q, ""
}

// explainDecision returns the answer to a question in one line.
func explainDecision(a wire.ACLAuthorization) string {
	text := "Denied: "
	if a.Allow {
		text = "Allowed: "
	}
	text += a.Resource + ":" + a.Access
	if a.Segment != "" {
		text += fmt.Sprintf(" on %q", a.Segment)
	}
	switch {
	case a.Policy != "":
		text += fmt.Sprintf(", by the rule %s in policy %s", a.Rule, a.Policy)
	case a.Rule != "":
		text += ", by the default policy, because none of the token's rules match"
	}
	return text // without a reason if the agent runs Consul, which names no rule
}
