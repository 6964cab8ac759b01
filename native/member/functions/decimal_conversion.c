/* Converts decimals from and to SQLite's texts, doubles and integers. */
#include "decimal.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
	DOUBLE_DIGITS = 17, /* tell any two apart */
	INTEGER_DIGITS = 19,
	EXACT_POWERS = 22, /* of ten, in a double */
	USUAL_PLACES = 6,  /* few amounts have more, whatever their column allows */
};

/* --- texts ---------------------------------------------------------------------------------------- */

struct reader {
	const char *at, *end;
};

/* Pass the next character if it is one of these. */
static bool take(struct reader *r, const char *characters)
{
	bool is_found = r->at < r->end && *r->at != '\0' && strchr(characters, *r->at) != NULL;
	r->at += is_found;
	return is_found;
}

static bool is_at_digit(const struct reader *r)
{
	return r->at < r->end && *r->at >= '0' && *r->at <= '9';
}

static int take_sign(struct reader *r)
{
	return take(r, "+") || !take(r, "-") ? 1 : -1;
}

static void take_blanks(struct reader *r)
{
	while (r->at < r->end && (*r->at == ' ' || (*r->at >= '\t' && *r->at <= '\r'))) {
		r->at++;
	}
}

/* Append digits to a number, and count those that it has no room for in its exponent. Return how many there were. */
static int64_t take_digits(struct reader *r, __int128 *digits, int64_t *exponent)
{
	const char *start = r->at;
	for (__int128 full = power_of_ten(MOST_DIGITS - 1); is_at_digit(r) && *digits < full; r->at++) {
		*digits = *digits * 10 + (*r->at - '0');
	}
	bool is_inexact = false;
	for (; is_at_digit(r); r->at++, ++*exponent) {
		is_inexact |= *r->at != '0';
	}
	*digits += is_inexact && *digits % 5 == 0; /* as STICKY rounds */
	return r->at - start;
}

/* False if it lacks its digits. */
static bool take_exponent(struct reader *r, int64_t *exponent)
{
	int sign = take_sign(r);
	bool has_digit = is_at_digit(r);
	int64_t value = 0;
	for (; is_at_digit(r); r->at++) {
		value = value > UINT32_MAX ? value : value * 10 + (*r->at - '0'); /* no text has the digits to make up for more */
	}
	*exponent += sign * value;
	return has_digit;
}

bool parse_decimal(const char *text, int size, struct decimal *result)
{
	struct reader r = { text, text + size };
	__int128 digits = 0;
	int64_t exponent = 0;
	take_blanks(&r);
	int sign = take_sign(&r);
	int64_t whole = take_digits(&r, &digits, &exponent);
	int64_t places = take(&r, ".") ? take_digits(&r, &digits, &exponent) : 0;
	exponent -= places;
	if (whole + places == 0 || (take(&r, "eE") && !take_exponent(&r, &exponent))) {
		return false;
	}
	take_blanks(&r);

	/* Beyond this limit, a number is too large or counts as zero, whatever its exponent is. */
	int limit = 2 * MOST_PLACES;
	struct decimal d = { sign * digits, digits == 0 ? 0 : exponent < -limit ? -limit : exponent > limit ? limit : (int)exponent };
	*result = round_decimal(d, MOST_PLACES, HALF);
	return r.at == r.end && is_below_power(d, MOST_PLACES);
}

void format_decimal(struct decimal d, char text[DECIMAL_TEXT_SIZE])
{
	__int128 digits = d.digits < 0 ? -d.digits : d.digits, base = power_of_ten(INTEGER_DIGITS);
	unsigned long long high = (unsigned long long)(digits / base), low = (unsigned long long)(digits % base);
	const char *sign = d.digits < 0 ? "-" : "";
	if (high == 0) {
		snprintf(text, DECIMAL_TEXT_SIZE, "%s%llue%d", sign, low, d.exponent);
	} else {
		snprintf(text, DECIMAL_TEXT_SIZE, "%s%llu%0*llue%d", sign, high, INTEGER_DIGITS, low, d.exponent);
	}
}

/* --- doubles and integers ------------------------------------------------------------------------- */

static const double powers[EXACT_POWERS + 1] = {
	1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20, 1e21, 1e22,
};

double nearest_double(struct decimal d)
{
	if (has_at_most(d, SAFE_DIGITS) && abs(d.exponent) <= EXACT_POWERS) { /* both are exact, and IEEE 754 rounds only once */
		double digits = (double)(int64_t)d.digits;
		return d.exponent < 0 ? digits / powers[-d.exponent] : digits * powers[d.exponent];
	}
	char text[DECIMAL_TEXT_SIZE];
	format_decimal(d, text);
	return strtod(text, NULL);
}

/* The shortest decimal of any positive double. It takes a microsecond. */
static struct decimal shortest_by_printing(double number)
{
	for (int count = isnormal(number) ? SAFE_DIGITS : 1;; count++) {
		char text[DECIMAL_TEXT_SIZE], *at = text;
		snprintf(text, sizeof text, "%.*e", count - 1, number);
		struct decimal d = { 0, 0 };
		for (; *at != 'e'; at++) {
			d.digits = *at >= '0' && *at <= '9' ? d.digits * 10 + (*at - '0') : d.digits;
		}
		d.exponent = atoi(at + 1) - (count - 1);
		/* Doubles are twice as far apart above a power of two, so the next decimal may do where the nearest does not. */
		d.digits += nearest_double(d) < number;
		if (count == DOUBLE_DIGITS || nearest_double(d) == number) {
			return without_zeros(d);
		}
	}
}

/* As without_zeros(), for up to 15 zeros. With constant divisors, it needs no division. */
static struct decimal trimmed(uint64_t digits, int exponent)
{
	if (digits % 100000000 == 0) {
		digits /= 100000000, exponent += 8;
	}
	if (digits % 10000 == 0) {
		digits /= 10000, exponent += 4;
	}
	if (digits % 100 == 0) {
		digits /= 100, exponent += 2;
	}
	if (digits % 10 == 0) {
		digits /= 10, exponent += 1;
	}
	return (struct decimal){ digits, exponent };
}

/* The shortest decimal of a double from 10^-6 to 2^51, in a few nanoseconds: 128 bits hold it exactly, times any power that it needs. */
static struct decimal shortest_by_integers(double number)
{
	uint64_t bits;
	memcpy(&bits, &number, sizeof bits);
	uint64_t one = UINT64_C(1) << 52, mantissa = one | (bits & (one - 1));
	int binary_exponent = (int)(bits >> 52) - 1023, shift = 52 - binary_exponent; /* number = mantissa / 2^shift */
	__int128 half = (__int128)1 << (shift - 1);

	/* Begin with at most SAFE_DIGITS, of which only one decimal gives this double. 1233 / 4096 is log10(2). */
	int places = SAFE_DIGITS - 2 - binary_exponent * 1233 / 4096;
	for (places = places < 0 ? 0 : places;; places++) {
		__int128 unit = power_of_ten(places), scaled = mantissa * unit;
		uint64_t digits = (uint64_t)(scaled >> shift);
		__int128 rest = scaled & (2 * half - 1);
		bool grows = rest > half || (rest == half && digits % 2 != 0);
		if (2 * (grows ? 2 * half - rest : rest) < unit) { /* it is less than half of the way to the next double */
			return trimmed(digits + grows, -places);
		}
	}
}

struct decimal decimal_of_double(double number)
{
	double size = fabs(number);
	if (size == 0) {
		return (struct decimal){ 0, 0 };
	}
	struct decimal d = size >= 1e-6 && size < 0x1p51 ? shortest_by_integers(size) : shortest_by_printing(size);
	return number < 0 ? negate_decimal(d) : d;
}

bool round_quickly(double number, int places, struct decimal *result)
{
	/* With more places, it would have too many digits. Then it may still be exact with the usual ones. */
	bool is_short = places <= EXACT_POWERS && places >= 0 && fabs(number) * powers[places] < powers[SAFE_DIGITS];
	int tried = is_short ? places : USUAL_PLACES;
	double scaled = number * powers[tried];
	if (places < tried || !(fabs(scaled) < powers[SAFE_DIGITS])) {
		return false;
	}
	int64_t digits = (int64_t)(scaled + copysign(0.5, scaled));
	*result = (struct decimal){ digits, -tried };
	/* `scaled` is less than a quarter from what the shortest decimal would give, so near an integer both round alike. */
	return is_short ? fabs(scaled - (double)digits) < 0.25 : (double)digits / powers[tried] == number;
}

bool decimal_to_integer(struct decimal d, int64_t *result)
{
	struct decimal whole = round_decimal(d, 0, FLOOR);
	if (!is_below_power(whole, INTEGER_DIGITS) || compare_decimals(d, whole) != 0) {
		return false;
	}
	__int128 number = whole.digits == 0 ? 0 : whole.digits * power_of_ten(whole.exponent);
	*result = (int64_t)number;
	return number >= INT64_MIN && number <= INT64_MAX;
}
