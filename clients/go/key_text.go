package cribwork

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"cribwork.invalid/cribwork.git/clients/go/internal/tuples"
)

// An error shows at most so many characters of a key.
const briefRunesMax = 200

// The command line does not know these escapes of Go. The first pair passes over an escaped backslash.
var portable = strings.NewReplacer(`\\`, `\\`, `\a`, `\x07`, `\b`, `\x08`, `\v`, `\x0b`, `\f`, `\x0c`)

// FormatKey shows a key to people. A packed tuple looks like ("user", 48), which the cribwork command accepts as a key.
// The counter of a log looks like ("orders",)+0xff, and any other key like a string in Go.
func FormatKey(key []byte) string {
	// Some texts are valid tuples too, such as the digit 0 and 16 more characters. So are many numbers in binary.
	isText := utf8.Valid(key) && !bytes.ContainsFunc(key, func(r rune) bool { return !unicode.IsPrint(r) })
	if !isText && key[0] != 0 {
		for suffix, packed := range [][]byte{key, bytes.TrimSuffix(key, []byte{0xff})} {
			if elements, fault := tuples.Unpack[[]any, [16]byte](packed); fault == "" && len(elements) > 0 {
				return formatElement(elements) + strings.Repeat("+0xff", suffix)
			}
		}
	}
	return strconv.Quote(string(key))
}

// brief shows a key in an error.
func brief(key []byte) string {
	text := FormatKey(key)
	if utf8.RuneCountInString(text) > briefRunesMax {
		return fmt.Sprintf("%.*s...", briefRunesMax, text)
	}
	return text
}

func formatElement(element any) string {
	switch value := element.(type) {
	case nil:
		return "None"
	case bool:
		if value {
			return "True"
		}
		return "False"
	case string:
		return portable.Replace(strconv.Quote(value))
	case []byte:
		var text strings.Builder
		for i := range value {
			quoted := strconv.Quote(string(value[i : i+1]))
			text.WriteString(quoted[1 : len(quoted)-1])
		}
		return `b"` + portable.Replace(text.String()) + `"`
	case [16]byte:
		return fmt.Sprintf(`UUID("%x-%x-%x-%x-%x")`, value[:4], value[4:6], value[6:8], value[8:10], value[10:])
	case float32:
		return "Float32(" + withPoint(fmt.Sprint(value)) + ")"
	case float64:
		return withPoint(fmt.Sprint(value))
	case []any:
		parts := make([]string, len(value))
		for i, inner := range value {
			parts[i] = formatElement(inner)
		}
		if len(parts) == 1 {
			return "(" + parts[0] + ",)"
		}
		return "(" + strings.Join(parts, ", ") + ")"
	}
	return fmt.Sprint(element)
}

// withPoint keeps a float from looking like an integer.
func withPoint(number string) string {
	if strings.Trim(number, "-0123456789") == "" {
		return number + ".0"
	}
	return number
}
