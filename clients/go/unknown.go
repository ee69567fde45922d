package relet

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// unknownArgumentError means that a task was not started, because its struct has no field for a part of the arguments.
type unknownArgumentError struct{ path string }

func (e unknownArgumentError) Error() string {
	return "the worker does not know the argument " + e.path
}

// decodeJobArguments returns the arguments of a job, or an unknownArgumentError if decoding would drop one of them.
func decodeJobArguments[Args any](job Job) (Args, error) {
	unchecked := map[string]bool{}
	for _, path := range job.Unchecked {
		unchecked[path] = true
	}
	arguments, _ := decodeArgumentsAs[any](job.Args, false)
	losses := silentLossSearch{unchecked, map[reflect.Type][]argumentStructField{}}
	if path := losses.within(arguments, reflect.TypeFor[Args](), ""); path != "" {
		return *new(Args), unknownArgumentError{fmt.Sprintf("%.500s", path)}
	}
	args, err := decodeArgumentsAs[Args](job.Args, true)
	if err != nil { // Only the first error is returned, so any error may hide an unknown field.
		search := unknownFieldSearch[Args]{unchecked}
		if path := search.within(arguments, "", func(value any) any { return value }); path != "" {
			return args, unknownArgumentError{fmt.Sprintf("%.500s", path)}
		}
		args, err = decodeArgumentsAs[Args](job.Args, false)
	}
	if err != nil {
		return args, fmt.Errorf("the arguments do not fit the task's struct: %w", err)
	}
	return args, nil
}

func decodeArgumentsAs[Args any](text []byte, strict bool) (Args, error) {
	var args Args
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber() // A float64 in a field of type any would round large integers.
	if strict {
		decoder.DisallowUnknownFields()
	}
	err := decoder.Decode(&args)
	return args, err
}

// unknownFieldSearch finds the path of a field that Args lacks, which the error of encoding/json does not give.
//
// It decodes one member of the arguments at a time. The rules for tags, embedded structs and case are therefore those
// of encoding/json itself.
type unknownFieldSearch[Args any] struct{ unchecked map[string]bool }

// within searches the members of an object or array, and returns "" if all are known.
// The function enclose builds arguments that contain only the given value, at path.
func (s unknownFieldSearch[Args]) within(value any, path string, enclose func(any) any) string {
	switch members := value.(type) {
	case []any:
		for index, item := range members {
			encloseItem := func(inner any) any { return enclose([]any{inner}) }
			if found := s.at(item, fmt.Sprintf("%s[%d]", path, index), encloseItem); found != "" {
				return found
			}
		}
	case map[string]any:
		for _, key := range sortedArgumentKeys(members) {
			encloseMember := func(inner any) any { return enclose(map[string]any{key: inner}) }
			if found := s.at(members[key], argumentMemberPath(path, key), encloseMember); found != "" {
				return found
			}
		}
	}
	return ""
}

// at checks one member, and then searches the members within it.
func (s unknownFieldSearch[Args]) at(value any, path string, enclose func(any) any) string {
	if s.unchecked[path] || s.decodeError(enclose(value)) == nil {
		return ""
	}
	// The error of DisallowUnknownFields has no type of its own.
	if err := s.decodeError(enclose(nil)); err != nil && strings.HasPrefix(err.Error(), "json: unknown field ") {
		return path
	}
	return s.within(value, path, enclose)
}

func (unknownFieldSearch[Args]) decodeError(arguments any) (err error) {
	// The search passes null and parts of values to a type's own UnmarshalJSON, which need not expect them.
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	text, _ := json.Marshal(arguments) // The value was decoded from JSON, so it can be encoded.
	_, err = decodeArgumentsAs[Args](text, true)
	return err
}

// sortedArgumentKeys sorts the keys of an object, so that every try of a job reports the same path.
func sortedArgumentKeys(members map[string]any) []string {
	var keys []string
	for key := range members {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}

func argumentMemberPath(path, key string) string {
	return strings.TrimPrefix(path+"."+key, ".")
}
