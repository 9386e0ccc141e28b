package acl

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	hclparser "github.com/hashicorp/hcl/hcl/parser"
	"github.com/hashicorp/hcl/hcl/token"

	"lictor/internal/limit"
	"lictor/internal/text/spelling"
)

// Parse reads the rules of a new or changed policy, in HCL or JSON:
//
//	operator = "read"
//	key_prefix "app/" { policy = "write" }
//	service "web" { policy = "read", intentions = "write" }
//
// It returns an error for everything that it does not understand. Rules for the resources of
// Consul Enterprise (namespaces, partitions, sentinel code) have no effect.
func Parse(text string) ([]Rule, error) { return parse(text, readNew, policyParser{strict: true}) }

// ParseStored is like Parse, for a policy that is already stored. The agent that accepted the policy may have accepted unknown
// names, so ParseStored ignores them.
func ParseStored(text string) ([]Rule, error) {
	return parse(text, readStored, policyParser{strict: false})
}

// ParseLegacy reads the rules of a legacy token. In such a token, every name is a prefix, and resources such as key_prefix have no
// effect.
func ParseLegacy(text string) ([]Rule, error) {
	rules, err := ParseStored(text)
	rules = slices.DeleteFunc(rules, func(r Rule) bool { return r.Prefix })
	for i := range rules {
		rules[i].Prefix = rules[i].Resource.Named()
	}
	return rules, err
}

func parse(text string, read func(string) ([]entry, error), p policyParser) ([]Rule, error) {
	entries, err := readSafely(read, text)
	if err != nil {
		return nil, limit.Of(err).Mark(syntaxError(err))
	}
	for _, e := range entries {
		if err := p.resource(e); err != nil {
			return nil, err
		}
	}
	for res, s := range p.unnamed {
		if s.text == "" { // Consul accepts operator = "", which is no rule
			continue
		}
		r := Rule{Resource: Resource(res)}
		r.Level, err = s.level(r.Resource, r.Resource.String())
		if err != nil {
			return nil, err
		}
		p.rules = append(p.rules, r)
	}
	return p.rules, nil
}

// syntaxError shortens the text of err, and gives it the prefix that existing clients expect.
func syntaxError(err error) error {
	const maxLength = 300 // the library quotes the text, which may be long
	message := err.Error()
	if len(message) > maxLength {
		message = strings.ToValidUTF8(message[:maxLength], "") + "..."
	}
	return errors.New("Failed to parse ACL rules: " + message)
}

func errorAt(pos token.Pos, format string, args ...any) error {
	return syntaxError(&hclparser.PosError{Pos: pos, Err: fmt.Errorf(format, args...)})
}

// ineffective are resources that have no effect here, as in the free edition of Consul.
var ineffective = []string{"identity", "namespace", "partition"}

type policyParser struct {
	strict  bool // unknown names are errors
	rules   []Rule
	unnamed [endOfResources]setting // for the resources without names, such as operator = "read"
}

// resource reads the rules of one entry of a policy, such as operator = "read" or
// key "a" { policy = "read" }.
func (p *policyParser) resource(e entry) error {
	name := strings.ToLower(e.key)
	base, isPrefix := strings.CutSuffix(name, "_prefix")
	if slices.Contains(ineffective, base) {
		return nil
	}
	res := ParseResource(base)
	hasInvalidPrefix := isPrefix && !res.Named()
	if res == 0 || res == Intention || hasInvalidPrefix {
		if p.strict {
			return errorAt(e.pos, "unknown resource %s%s", quoteShort(e.key), didYouMean(name, resourceKeys()))
		}
		return nil
	}
	if !res.Named() {
		return p.unnamed[res].put(e, p.strict)
	}
	if e.kind != blockKind {
		return errorAt(e.pos, "%s needs a name and a block, as in %s", name, example(name))
	}
	for _, label := range e.block {
		if label.kind != blockKind {
			// Consul reads key { policy = "read" } as a rule for the key "policy".
			if p.strict || !strings.EqualFold(label.key, "policy") {
				return errorAt(e.pos, "%s needs a name, as in %s", name, example(name))
			}
			label.block = []entry{label}
		}
		if err := p.block(Rule{Resource: res, Name: label.key, Prefix: isPrefix}, name, label); err != nil {
			return err
		}
	}
	return nil
}

// block reads the level of r from b, a block such as { policy = "read" }, and adds r to p.rules. For a service, it also adds a rule
// for the intentions of that service. resource is the word that errors use, such as "key_prefix".
func (p *policyParser) block(r Rule, resource string, b entry) error {
	var policy, intentions setting
	for _, e := range b.block {
		var err error
		switch key := strings.ToLower(e.key); {
		case key == "policy":
			err = policy.put(e, p.strict)
		case key == "intentions" && r.Resource == Service:
			err = intentions.put(e, p.strict)
		case key == "sentinel" && r.Resource == Key: // code that only other editions run
		case p.strict:
			err = errorAt(e.pos, "unknown key %s in %s %s%s", quoteShort(e.key), resource, quoteShort(b.key),
				didYouMean(key, []string{"policy", "intentions"}))
		}
		if err != nil {
			return err
		}
	}
	if policy.text == "" {
		return fmt.Errorf("Invalid %s policy: %s at %s has no level: add policy = \"read\"", resource, quoteShort(b.key), b.pos)
	}
	var err error
	r.Level, err = policy.level(r.Resource, resource)
	if err != nil {
		return err
	}
	p.rules = append(p.rules, r)
	if r.Resource != Service {
		return nil
	}
	r = r.intention()
	if intentions.text != "" {
		r.Level, err = intentions.level(Intention, resource+" intentions")
		if err != nil {
			return err
		}
	}
	p.rules = append(p.rules, r)
	return nil
}

// intention returns the rule for intentions that a rule for services implies. The implied rule permits at most reading.
func (r Rule) intention() Rule {
	r.Resource, r.Level = Intention, min(r.Level, Read)
	return r
}

// setting is a key that may appear only once, such as policy = "read".
type setting struct{ entry }

// put stores the entry. A second entry is an error if strict is true. Otherwise the last entry wins.
func (s *setting) put(e entry, strict bool) error {
	if e.kind != stringKind {
		return errorAt(e.pos, "%s needs a level, as in %s = \"read\"", e.key, e.key)
	}
	if strict && s.key != "" {
		return syntaxError(fmt.Errorf("The argument %q at %s was already set. Each argument can only be defined once", e.key, e.pos))
	}
	s.entry = e
	return nil
}

// level returns the level that the setting has. The error begins as in Consul, for
// example with: Invalid service intentions policy.
func (s *setting) level(res Resource, keyName string) (Level, error) {
	l := ParseLevel(s.text)
	isMisplacedList := l == List && res != Key // only keys have the level list
	if l == Unset || isMisplacedList {
		levels := "read, write and deny"
		if res == Key {
			levels = "read, list, write and deny"
		}
		return Unset, fmt.Errorf("Invalid %s policy: %s at %s: the levels are %s", keyName, quoteShort(s.text), s.value.pos, levels)
	}
	return l, nil
}

// example returns a correct rule for a resource with names.
func example(resource string) string {
	name := "web"
	if strings.HasPrefix(resource, Key.String()) {
		name = "app/"
	}
	return fmt.Sprintf("%s %q { policy = \"read\" }", resource, name)
}

// didYouMean returns the end of an error about an unknown word.
func didYouMean(word string, known []string) string {
	if nearest := spelling.Nearest(word, known); nearest != "" {
		return fmt.Sprintf(": did you mean %q?", nearest)
	}
	return ""
}

// resourceKeys returns the names of all resources as they are in policies.
func resourceKeys() []string {
	var keys []string
	for r := Resource(1); r < endOfResources; r++ {
		if r == Intention {
			continue
		}
		keys = append(keys, r.String())
		if r.Named() {
			keys = append(keys, r.String()+"_prefix")
		}
	}
	return keys
}
