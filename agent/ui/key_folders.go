package ui

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file deletes a folder, after the visitor has confirmed the list of its keys.

// deleteConfirmation is the confirmation before a folder is deleted. It lists the keys that would be deleted.
type deleteConfirmation struct {
	Keys  []string
	Count int
	More  int    // the number of further keys, which Keys omits (see maxNamed)
	Index string // the Raft index of the list, so that only the confirmed keys are deleted
}

// maxNamed is how many keys the confirmation lists before a folder is deleted.
const maxNamed = 1000

func askToDelete(v *visit, folder string) (*keysPage, error) {
	keys, err := v.keys(folder, url.Values{})
	if err != nil {
		return nil, err
	}
	return deleteQuestion(folder, keys, v.lastIndex), nil
}

func deleteQuestion(folder string, keys []string, index string) *keysPage {
	listed, more := head(keys, maxNamed)
	return &keysPage{Folder: folder, Parents: parents(folder),
		Delete: &deleteConfirmation{Keys: listed, Count: len(keys), More: more, Index: index}}
}

// maxOps is how many operations the API takes in one transaction.
const maxOps = 128

// deleteFolder deletes the listed keys of a folder by name, and not by prefix, so it keeps a key that is added meanwhile. It returns the
// URL of the parent folder.
//
// index is the Raft index of the list that the visitor has confirmed. If the folder has changed since, or if the visitor may not write
// all of it, nothing is deleted.
func (u *UI) deleteFolder(v *visit, folder, index string) (string, error) {
	keys, err := v.keys(folder, url.Values{})
	switch {
	case err != nil:
		return "", err
	case v.lastFiltered: // v.keys has set lastFiltered and lastIndex
		return "", failure{http.StatusForbidden, "Nothing was deleted. The folder contains keys that you do not have permission to view."}
	case v.lastIndex != index:
		return "", formError{
			failure{http.StatusConflict,
				"Someone else changed this folder in the meantime. Nothing was deleted. Review the list and try again."},
			deleteQuestion(folder, keys, v.lastIndex)}
	}
	for part := range slices.Chunk(keys, maxOps) {
		if err := v.tryUnwritable(part); err != nil {
			return "", failure{statusOf(err), "Nothing was deleted. " + txnFailure(err)}
		}
	}
	for part := range slices.Chunk(keys, maxOps) {
		if err := v.deleteKeys(part); err != nil {
			return "", failure{statusOf(err), "Not everything was deleted. Open the folder to see what is left. " + txnFailure(err)}
		}
	}
	v.confirm("Deleted", plural.Count(len(keys), "key")+" from the folder "+folder)
	parentFolder := folder[:strings.LastIndexByte(folder[:len(folder)-1], '/')+1]
	return u.pageURL("keys", parentFolder, v.dc), nil
}

// tryUnwritable looks for a key that the rules of the visitor's token do not permit to write, and tries to delete it. That returns the
// servers' refusal, except in report mode, which permits all writes.
func (v *visit) tryUnwritable(keys []string) error {
	type question struct{ Resource, Segment, Access string }
	body, _ := json.Marshal(convert(keys, func(key string) question { return question{"key", key, "write"} })) // strings can be encoded
	var answers []wire.ACLAuthorization
	err := v.call(http.MethodPost, authorizePath, nil, string(body), &answers)
	if errors.Is(err, wire.ErrACLDisabled) || errors.Is(err, wire.ErrNoMethod) {
		return nil
	}
	if i := slices.IndexFunc(answers, func(a wire.ACLAuthorization) bool { return !a.Allow }); i >= 0 {
		return v.deleteKeys(keys[i : i+1])
	}
	return err
}

// deleteKeys deletes up to maxOps keys. The JSON of a transaction cannot carry a name that is not UTF-8, so such a key gets its own request.
func (v *visit) deleteKeys(keys []string) error {
	type kv struct{ Verb, Key string }
	var ops []struct{ KV kv }
	for _, key := range keys {
		if utf8.ValidString(key) {
			ops = append(ops, struct{ KV kv }{kv{"delete", key}})
		} else if err := v.call(http.MethodDelete, keyPath+key, nil, "", nil); err != nil {
			return err
		}
	}
	if len(ops) == 0 {
		return nil
	}
	body, _ := json.Marshal(ops) // strings can be encoded
	return v.call(http.MethodPut, "/v1/txn", nil, string(body), nil)
}

// txnFailure returns why a transaction failed.
func txnFailure(err error) string {
	var answer struct{ Errors []struct{ What string } }
	if json.Unmarshal([]byte(err.Error()), &answer) == nil && len(answer.Errors) > 0 {
		return answer.Errors[0].What
	}
	return err.Error()
}
