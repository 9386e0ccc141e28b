package ui

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"uuid"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// This file has the form that creates and edits tokens, policies and roles. The servers validate all values.

// aclField is a field of the form. It is a list if parseItem is set, and a text otherwise.
type aclField struct {
	Name        string // in the form and in the API
	Label, Hint string
	Rows        int                       // the height of a multi-line text, in lines
	kinds       []aclKind                 // the kinds of objects that have this field
	valuesIn    func(*aclObject) []string // returns the values that an object has in this field; one value for a text
	parseItem   func(text string) any     // converts one value of a list field to the item that the API takes
}

var aclFields = []aclField{
	{Name: "Name", Label: "Name", kinds: []aclKind{policies, roles}, valuesIn: func(o *aclObject) []string { return []string{o.Name} }},
	{Name: "Description", Label: "Description", Rows: 2, kinds: []aclKind{tokens, policies, roles},
		valuesIn: func(o *aclObject) []string { return []string{lineFeeds(o.Description)} }},
	{Name: "Rules", Label: "Rules, in HCL or JSON", Hint: `key_prefix "app/" { policy = "read" }`, Rows: 14, kinds: []aclKind{policies},
		valuesIn: func(o *aclObject) []string { return []string{lineFeeds(o.Rules)} }},
	{Name: "Datacenters", Label: "Valid only in these datacenters (leave empty for all)", Hint: "datacenter names", kinds: []aclKind{policies},
		valuesIn: func(o *aclObject) []string { return o.Datacenters }, parseItem: func(dc string) any { return dc }},
	{Name: "Policies", Label: "Policies", Hint: "policy names", kinds: []aclKind{tokens, roles},
		valuesIn: func(o *aclObject) []string { return linkNames(o.Policies) }, parseItem: linkTo},
	{Name: "Roles", Label: "Roles", Hint: "role names", kinds: []aclKind{tokens},
		valuesIn: func(o *aclObject) []string { return linkNames(o.Roles) }, parseItem: linkTo},
	{Name: "ServiceIdentities", Label: "Service identities", Hint: "SERVICE or SERVICE:DC1,DC2", kinds: []aclKind{tokens, roles},
		valuesIn: func(o *aclObject) []string {
			return convert(o.ServiceIdentities, func(s *wire.ACLServiceIdentity) string {
				return joinItem(s.ServiceName, strings.Join(s.Datacenters, ","))
			})
		},
		parseItem: func(text string) any {
			name, datacenters := cutDatacenters(text)
			return wire.ACLServiceIdentity{ServiceName: name, Datacenters: datacenters}
		}},
	{Name: "NodeIdentities", Label: "Node identities", Hint: "NODE:DC", kinds: []aclKind{tokens, roles},
		valuesIn: func(o *aclObject) []string {
			return convert(o.NodeIdentities, func(n *wire.ACLNodeIdentity) string { return joinItem(n.NodeName, n.Datacenter) })
		},
		parseItem: func(text string) any {
			name, dc, _ := strings.Cut(text, ":")
			return wire.ACLNodeIdentity{NodeName: name, Datacenter: dc}
		}},
	{Name: "TemplatedPolicies", Label: "Templated policies", Hint: "TEMPLATE:NAME or TEMPLATE:NAME:DC1,DC2",
		kinds: []aclKind{tokens, roles},
		valuesIn: func(o *aclObject) []string {
			return convert(o.TemplatedPolicies, func(t *wire.ACLTemplatedPolicy) string {
				return joinItem(t.TemplateName, variableOf(t), strings.Join(t.Datacenters, ","))
			})
		},
		parseItem: func(text string) any {
			template, rest, _ := strings.Cut(text, ":")
			name, datacenters := cutDatacenters(rest)
			return &wire.ACLTemplatedPolicy{TemplateName: template,
				TemplateVariables: &wire.ACLTemplateVariables{Name: name}, Datacenters: datacenters}
		}},
}

func linkTo(name string) any { return wire.ACLLink{Name: name} }

func joinItem(parts ...string) string { return strings.TrimRight(strings.Join(parts, ":"), ":") }

// cutDatacenters reads NAME or NAME:DC1,DC2.
func cutDatacenters(text string) (name string, datacenters []string) {
	name, rest, _ := strings.Cut(text, ":")
	return name, strings.FieldsFunc(rest, func(r rune) bool { return r == ',' })
}

// lineFeeds converts all line endings to LF, because browsers change line endings.
var lineFeeds = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace

// Version returns a hash of all fields that the form can change. Unlike a Raft index, the hash is the same in all datacenters.
func (o *aclObject) Version() string {
	sum := sha256.New()
	for _, f := range aclFields {
		fmt.Fprintf(sum, "%q", f.valuesIn(o))
	}
	return fmt.Sprintf("%x", sum.Sum(nil))
}

// aclForm is the form with its values.
type aclForm struct {
	ID      string // the ID of the object; "" for a new one
	Version string // the Version of the object from which the form was made
	Inputs  []aclInput
	// These fields are for a new token. The form carries the token's ID, so that submitting the form twice does not create
	// a second token.
	AccessorID, TTL string
	Local           bool
	lifetime        time.Duration // TTL, once it is parsed
}

// expires reports whether the visitor has asked for a token that expires.
func (f *aclForm) expires() bool { return f.TTL != "" && !strings.EqualFold(f.TTL, "never") }

// aclInput is a field with its values. A list shows a checkbox for each value, and a text box in which the visitor can type more.
type aclInput struct {
	aclField
	Values, Choices []string // Choices are offered in addition to Values
}

// IsList tells the template which kind of field it shows.
func (f aclField) IsList() bool { return f.parseItem != nil }

// maxChoices is how many policies or roles the form offers. With more, people type the names.
const maxChoices = 60

// form returns the form for an object, which may be empty.
func (p *accessPage) form(v *visit, o *aclObject) *aclForm {
	f := &aclForm{ID: o.Key(), Version: o.Version(), Inputs: p.inputs(v, func(f aclField) []string { return f.valuesIn(o) })}
	f.AccessorID = uuid.NewV4().String()
	return f
}

// submittedForm returns the form as the visitor has sent it.
func (p *accessPage) submittedForm(v *visit, id string) *aclForm {
	sent := v.r.PostForm
	inputs := p.inputs(v, func(f aclField) []string {
		if !f.IsList() {
			return []string{lineFeeds(sent.Get(f.Name))}
		}
		ticked := sent[f.Name]                         // the checkboxes
		typed := splitItems(sent.Get("more" + f.Name)) // the text box
		return slices.Concat(ticked, typed)
	})
	return &aclForm{ID: id, Version: sent.Get("version"), Inputs: inputs,
		AccessorID: sent.Get("AccessorID"), TTL: strings.TrimSpace(sent.Get("ExpirationTTL")), Local: sent.Has("Local")}
}

// splitItems splits a text at white space, and drops a comma at the end of an item. A comma within an item stays, because it separates
// datacenters: "web:dc1,dc2, db" has the items "web:dc1,dc2" and "db".
func splitItems(text string) []string {
	return strings.Fields(strings.ReplaceAll(text+" ", ", ", " "))
}

// inputs returns the fields of the form for p.Kind. values gives the values that a field starts with.
func (p *accessPage) inputs(v *visit, values func(aclField) []string) (inputs []aclInput) {
	for _, f := range aclFields {
		if slices.Contains(f.kinds, p.Kind) {
			input := aclInput{aclField: f, Values: values(f)}
			input.Choices = slices.DeleteFunc(p.choices(v, f), func(choice string) bool { return slices.Contains(input.Values, choice) })
			inputs = append(inputs, input)
		}
	}
	return inputs
}

// choices returns the values that a list field offers. Errors are ignored, because the form also works without choices.
func (p *accessPage) choices(v *visit, f aclField) (names []string) {
	switch f.Name {
	case "Policies", "Roles":
		if list, _ := p.objects(v, aclKind(strings.ToLower(f.Name)), nil); len(list) <= maxChoices {
			return convert(list, (*aclObject).Title)
		}
	case "TemplatedPolicies":
		for _, t := range acl.Templates() {
			if !t.HasVariable {
				names = append(names, t.Name)
			}
		}
	}
	return names
}

// body returns the request body that applies the form to oldObject. The API replaces all fields of an object. So the
// body repeats the stored object, except for the texts and items that the visitor has changed.
func (f *aclForm) body(oldObject *aclObject) (string, error) {
	fields, err := oldObject.fieldsToSendBack()
	if err != nil {
		return "", err
	}
	for _, input := range f.Inputs {
		if input.IsList() {
			input.applyList(fields, oldObject)
		} else {
			input.applyText(fields, oldObject)
		}
	}
	if f.ID == "" {
		f.addNewTokenFields(fields)
	}
	b, err := json.Marshal(fields)
	return string(b), err
}

// fieldsToSendBack returns the JSON fields of a stored object that an update repeats. For a new object, the map is empty.
func (o *aclObject) fieldsToSendBack() (map[string]any, error) {
	fields := map[string]any{}
	if o.json != nil {
		if err := json.Unmarshal(o.json, &fields); err != nil {
			return nil, err
		}
	}
	for _, readOnly := range []string{"SecretID", "CreateIndex", "ModifyIndex", "Legacy"} {
		delete(fields, readOnly)
	}
	if o.Legacy { // the API shows the rules of a legacy token, but refuses a request that has them
		delete(fields, "Rules")
	}
	return fields, nil
}

// applyText puts the submitted text into fields, if the visitor has changed it. An unchanged text keeps its stored line endings.
func (input aclInput) applyText(fields map[string]any, oldObject *aclObject) {
	submitted, old := input.Values[0], input.valuesIn(oldObject)[0] // a text has exactly one value
	if submitted != old {
		fields[input.Name] = submitted
	}
}

// applyList replaces a list in fields with the submitted items. An item that oldObject already has is sent back as it is stored.
func (input aclInput) applyList(fields map[string]any, oldObject *aclObject) {
	// Both slices come from the same JSON list, so oldTexts[i] is how the form shows oldItems[i].
	oldTexts := input.valuesIn(oldObject)
	oldItems, _ := fields[input.Name].([]any)
	var items []any
	for _, text := range input.Values {
		if i := slices.Index(oldTexts, text); i >= 0 {
			items = append(items, oldItems[i])
		} else {
			items = append(items, input.parseItem(text))
		}
	}
	delete(fields, input.Name)
	if items != nil {
		fields[input.Name] = items
	}
}

// addNewTokenFields adds the fields that only the form of a new token sends, if they are set.
func (f *aclForm) addNewTokenFields(fields map[string]any) {
	if f.AccessorID != "" {
		fields["AccessorID"] = f.AccessorID
	}
	if f.expires() {
		fields["ExpirationTTL"] = f.lifetime.String() // the API does not accept days
	}
	if f.Local {
		fields["Local"] = true
	}
}

// save creates or updates an object, and returns the URL of its page. For a new token, it also sets v.showOnce, which shows the secret.
// If saving fails, the error carries the form with the visitor's input.
func (p *accessPage) save(v *visit, id string) (string, error) {
	p.Form = p.submittedForm(v, id)
	var saved struct{ ID, AccessorID, SecretID, Name, Description string }
	if err := p.write(v, &saved); err != nil {
		text := "Could not save. " + strings.ReplaceAll(err.Error(), "rpc error making call: ", "")
		switch {
		case statusOf(err) == http.StatusConflict:
			text = err.Error()
		case p.Kind == policies:
			text += wrongLine(err, v.r.PostForm)
		}
		return "", formError{failure{statusOf(err), text}, p}
	}
	o := &aclObject{ID: saved.ID, AccessorID: saved.AccessorID, Name: saved.Name, Description: saved.Description}
	if p.Kind == tokens && id == "" {
		v.showOnce, v.changed = &accessPage{Kind: tokens, Secret: saved.SecretID, Object: o}, true
	} else {
		v.confirm(savedOrCreated(id == ""), p.Kind.One()+" "+o.Title())
	}
	return v.u.pageURL("access", string(p.Kind)+"/"+o.Key(), v.dc), nil
}

// write sends the form to the API, unless somebody else has changed the object since the form was made.
func (p *accessPage) write(v *visit, saved any) (err error) {
	if v.loginErr != nil { // it explains more than the refusal of the first read would
		return v.loginErr
	}
	f := p.Form
	if f.expires() {
		if f.lifetime, err = v.u.cfg.ParseDuration(f.TTL); err != nil {
			return failure{http.StatusBadRequest, fmt.Sprintf(`"Expires after" %s, not %.20q.`, err, f.TTL)}
		}
	}
	oldObject := &aclObject{Local: f.Local} // for a new object; Local selects the datacenter that gets the request
	if f.ID != "" {
		oldObject, err = p.read(v, p.Kind, f.ID, returnError)
		if err != nil {
			return err
		}
		if oldObject.Version() != f.Version {
			return p.conflict(oldObject)
		}
	}
	body, err := f.body(oldObject)
	if err != nil {
		return err
	}
	unlessChanged := url.Values{"if-hash": {oldObject.Hash}} // since the read above
	err = p.writeTarget(v, oldObject.Local).call(http.MethodPut, p.Kind.path(oldObject.Key()), unlessChanged, body, saved)
	if statusOf(err) == http.StatusConflict {
		if current, err := p.read(v, p.Kind, f.ID, returnError); err == nil {
			return p.conflict(current)
		}
	}
	if errors.Is(err, errAccessorInUse) { // the form is sent again after an error, or after repeatWindow
		existingID := f.AccessorID
		f.AccessorID = uuid.NewV4().String()
		return failure{http.StatusConflict, "This form has already created the token " + existingID + ", and its secret is shown only once. " +
			"If you have lost the secret, delete that token and create a new one."}
	}
	return err
}

// conflict returns the error for an object that somebody else has changed, and adds their version to the page.
func (p *accessPage) conflict(current *aclObject) error {
	p.Current = current
	p.Form.Version = current.Version() // so that saving the form again succeeds
	return failure{http.StatusConflict, "Someone else changed this " + p.Kind.One() + " in the meantime. Nothing was saved. " +
		"Both versions are shown below. Save again to overwrite theirs."}
}

var lineInError = regexp.MustCompile(`\b[Aa]t (\d+):\d+`)

// wrongLine quotes the line of the rules that an error names, because a form has no line numbers.
func wrongLine(err error, form url.Values) string {
	lines := strings.Split(lineFeeds(form.Get("Rules")), "\n")
	if m := lineInError.FindStringSubmatch(err.Error()); m != nil {
		if n, _ := strconv.Atoi(m[1]); n >= 1 && n <= len(lines) && strings.TrimSpace(lines[n-1]) != "" {
			return fmt.Sprintf(". Line %d is: %.200s", n, lines[n-1])
		}
	}
	return ""
}
