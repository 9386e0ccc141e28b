package data

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lictor/command/cli"
	"lictor/internal/text/textfile"
)

// This file reads the document for kv import. People also write it by hand, or with their own scripts.

const kvDocumentForm = `[{"key": "app/port", "flags": 0, "value": "ODA="}]`

// kvFields are the fields that kv export or GET /v1/kv print, in lower case.
var kvFields = []string{"key", "flags", "value", "namespace", "partition", "createindex", "modifyindex", "lockindex", "session"}

// readKVDocument returns the entries of a document, and a message for each invalid entry. The messages never quote a value,
// because values may be secret. name says where the document is from. If hasPrefix is set, an entry may have an empty key.
func readKVDocument(name string, data []byte, hasPrefix bool) (entries []kvEntry, problems []string, err error) {
	var document json.RawMessage
	if err := textfile.Unmarshal(name, data, &document); err != nil {
		return nil, nil, err
	}
	var items []json.RawMessage
	if json.Unmarshal(document, &items) != nil || items == nil {
		return nil, nil, fmt.Errorf("%s must be a list, such as %s", name, kvDocumentForm)
	}
	for i, item := range items {
		entry, err := readKVEntry(item)
		if err == nil && entry.Key == "" && !hasPrefix {
			err = errors.New(`"key" is missing or empty`)
		}
		switch {
		case err == nil:
			entries = append(entries, entry)
		case entry.Key == "":
			problems = append(problems, fmt.Sprintf("entry %d: %s", i+1, err))
		default:
			problems = append(problems, fmt.Sprintf("entry %d, key %.256q: %s", i+1, entry.Key, err))
		}
	}
	return entries, problems, nil
}

// readKVEntry reads one entry. With an error, it still returns the key if there is one.
func readKVEntry(item json.RawMessage) (kvEntry, error) {
	var fields map[string]json.RawMessage
	if json.Unmarshal(item, &fields) != nil || fields == nil {
		return kvEntry{}, fmt.Errorf("it must be an object, as in %s", kvDocumentForm)
	}
	var written struct {
		Key, Value, Namespace, Partition string
		Flags                            uint64
	}
	err := json.Unmarshal(item, &written) // reads the other fields, too, if one has the wrong type
	entry := kvEntry{Key: written.Key, Flags: written.Flags, Namespace: written.Namespace, Partition: written.Partition}
	if wrongType, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		switch field := strings.ToLower(wrongType.Field); field {
		case "flags":
			return entry, errors.New(`"flags" must be a whole number from 0 to 2^64-1, without quotes`)
		case "value":
			return entry, errors.New(`"value" must be a base64 string`)
		default:
			return entry, fmt.Errorf("%q must be a string", field)
		}
	}
	if entry.Value, err = base64.StdEncoding.DecodeString(written.Value); err != nil {
		return entry, errors.New(`"value" is not standard base64 (with +, / and = padding). To encode it: printf %s VALUE | base64`)
	}
	return entry, checkValueField(slices.Sorted(maps.Keys(fields)))
}

// checkValueField returns an error if an entry has an unknown field and no "value". The unknown field may be a misspelled "value",
// and the import would then replace the key's current value with an empty one.
func checkValueField(fields []string) error {
	hasValue := slices.ContainsFunc(fields, func(field string) bool { return strings.EqualFold(field, "value") })
	unknown := slices.IndexFunc(fields, func(field string) bool { return !slices.Contains(kvFields, strings.ToLower(field)) })
	if hasValue || unknown < 0 {
		return nil
	}
	return fmt.Errorf(`it has the unknown field %.64q, and no "value". For an empty value, write "value": ""`, fields[unknown])
}

// warnOfLosses warns of what an import drops: the earlier values of repeated keys, and namespaces and partitions.
func warnOfLosses(in *cli.Invocation, entries []kvEntry) {
	var repeated, namespaced []string
	isDefault := func(name string) bool { return name == "" || name == "default" }
	occurrences := map[string]int{}
	for _, e := range entries {
		occurrences[e.Key]++
		if occurrences[e.Key] == 2 {
			repeated = append(repeated, e.Key)
		}
		if !isDefault(e.Namespace) || !isDefault(e.Partition) {
			namespaced = append(namespaced, e.Key)
		}
	}
	warn := func(text string, keys []string) {
		if len(keys) > 0 {
			in.UI.Warn(cli.EscapeText(text + in.Env.Terminal().SomeOf(keys)))
		}
	}
	warn("These keys appear more than once in the document, so the last value is used: ", repeated)
	warn("Namespaces and partitions are not supported, so they are ignored for these keys: ", namespaced)
}
