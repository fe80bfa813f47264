//! Finds the places in a source file that can be mutated, and puts a switch at each. No line is
//! added or removed, so a panic in the copy names the line of the original.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{BinOp, Expr, Stmt};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Negates a condition, an operand of `&&` or `||`, or a test for equality.
    Negate,
    /// Skips a call or an assignment.
    Delete,
    /// Exchanges `<` and `<=`, or `>` and `>=`.
    Boundary,
    /// Not a mutant. It only records that a block or a match arm ran.
    Block,
}

#[derive(Debug)]
pub(super) struct Site {
    pub(super) kind: Kind,
    pub(super) file: String,
    pub(super) lines: RangeInclusive<usize>,
    pub(super) column: usize,
    /// The start of the original code.
    pub(super) code: String,
}

impl std::fmt::Display for Site {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kind, file, lines, column, code } = self;
        write!(f, "{file}:{}:{column} {kind:?} `{code}`", lines.start())
    }
}

/// The sites, by the number of their switch.
pub(super) type Sites = BTreeMap<usize, Site>;

/// Returns `source` with its switches, and adds their sites.
pub(super) fn instrument(file: &str, source: &str, sites: &mut Sites) -> syn::Result<String> {
    let (edits, deferred) = Default::default();
    // With this gap, a change to one file rarely renumbers the next, which would rebuild it.
    let next = sites.keys().last().map_or(0, |last| (last + 1).next_multiple_of(64));
    let mut finder = Finder { file, source, sites, next, edits, deferred };
    finder.visit_file(&syn::parse_file(source)?);
    finder.edits.sort();
    let (mut text, mut copied) = (String::new(), 0);
    for Edit { at, removed, inserted, .. } in finder.edits {
        text.push_str(&source[copied..at]);
        text.push_str(&inserted);
        copied = at + removed;
    }
    Ok(text + &source[copied..])
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Edit {
    at: usize,
    /// At one position, inner sites close first and outer sites open first.
    opens: Option<usize>,
    closes: Reverse<usize>,
    removed: usize,
    inserted: String,
}

struct Finder<'a> {
    file: &'a str,
    source: &'a str,
    sites: &'a mut Sites,
    next: usize,
    edits: Vec<Edit>,
    /// Variables declared without a value. Code without their assignment would not compile.
    deferred: BTreeSet<&'a str>,
}

impl<'a> Finder<'a> {
    fn text(&self, node: &impl Spanned) -> &'a str {
        &self.source[node.span().byte_range()]
    }

    fn add(&mut self, kind: Kind, node: &impl Spanned) -> usize {
        let words: Vec<_> = self.text(node).split_whitespace().take(20).collect();
        let span = node.span();
        let site = Site {
            kind,
            file: self.file.to_owned(),
            lines: span.start().line..=span.end().line,
            column: span.start().column + 1,
            code: words.join(" ").chars().take(90).collect(),
        };
        self.sites.insert(self.next, site);
        self.next += 1;
        self.next - 1
    }

    fn open(&mut self, site: usize, range: Range<usize>, inserted: String) {
        let (at, removed) = (range.start, range.len());
        self.edits.push(Edit { at, opens: Some(site), closes: Reverse(0), removed, inserted });
    }

    /// Adds a site that surrounds `node`. The `#` in `before` stands for the site's number.
    fn wrap(&mut self, kind: Kind, node: &impl Spanned, before: &str, after: &str) -> usize {
        let (site, Range { start, end }) = (self.add(kind, node), node.span().byte_range());
        self.open(site, start..start, before.replace('#', &site.to_string()));
        let (closes, inserted) = (Reverse(site), after.to_owned());
        self.edits.push(Edit { at: end, opens: None, closes, removed: 0, inserted });
        site
    }

    /// Visits an expression of type `bool`, or a `let` in a condition.
    fn condition(&mut self, expr: &Expr) {
        match expr {
            Expr::Paren(inner) => return self.condition(&inner.expr),
            Expr::Let(_) => {}
            Expr::Binary(it) if is_logical(it.op) || is_equality(it.op) => {}
            _ if self.text(expr).contains(SEEDED_BUG) => {}
            _ => self.negate(expr),
        }
        self.visit_expr(expr);
    }

    fn negate(&mut self, expr: &impl Spanned) {
        self.wrap(Kind::Negate, expr, "crate::switches::negate(#, ", ")");
    }

    fn is_deletable(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Assign(it) => !self.deferred.contains(self.text(&it.left)),
            Expr::MethodCall(it) => !UNDELETABLE.iter().any(|name| it.method == name),
            Expr::Call(_) | Expr::Try(_) | Expr::Binary(_) => true,
            _ => false,
        }
    }
}

/// Marks the switch of a seeded bug, whose faulty branch is not part of the product.
const SEEDED_BUG: &str = ".is_on()";

/// Methods whose calls end a borrow, so that the code does not compile without them.
const UNDELETABLE: &[&str] = &["publish_peers"];

fn is_logical(op: BinOp) -> bool {
    matches!(op, BinOp::And(_) | BinOp::Or(_))
}

fn is_equality(op: BinOp) -> bool {
    matches!(op, BinOp::Eq(_) | BinOp::Ne(_))
}

impl<'ast> Visit<'ast> for Finder<'_> {
    // Constants cannot read a switch.
    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}
    fn visit_impl_item_const(&mut self, _: &'ast syn::ImplItemConst) {}
    fn visit_item_static(&mut self, _: &'ast syn::ItemStatic) {}
    fn visit_expr_const(&mut self, _: &'ast syn::ExprConst) {}
    fn visit_type(&mut self, _: &'ast syn::Type) {}

    fn visit_item_fn(&mut self, it: &'ast syn::ItemFn) {
        if it.sig.constness.is_none() {
            self.visit_block(&it.block);
        }
    }

    fn visit_impl_item_fn(&mut self, it: &'ast syn::ImplItemFn) {
        if it.sig.constness.is_none() {
            self.visit_block(&it.block);
        }
    }

    fn visit_item_mod(&mut self, it: &'ast syn::ItemMod) {
        if it.ident != "tests" {
            visit::visit_item_mod(self, it);
        }
    }

    fn visit_block(&mut self, it: &'ast syn::Block) {
        let (site, at) = (self.add(Kind::Block, it), it.span().byte_range().start + 1);
        self.open(site, at..at, format!("crate::switches::on({site});"));
        visit::visit_block(self, it);
    }

    fn visit_arm(&mut self, it: &'ast syn::Arm) {
        if let Some((_, guard)) = &it.guard {
            if self.text(guard).starts_with("Bug::") {
                return;
            }
            self.condition(guard);
        }
        if !matches!(*it.body, Expr::Block(_)) {
            self.wrap(Kind::Block, &it.body, "{crate::switches::on(#); ", "}");
        }
        self.visit_expr(&it.body);
    }

    fn visit_stmt(&mut self, it: &'ast Stmt) {
        match it {
            Stmt::Local(local) if local.init.is_none() => {
                let name = self.text(&local.pat).trim_start_matches("mut ").split(':').next();
                self.deferred.extend(name);
            }
            Stmt::Expr(expr, Some(_)) if self.is_deletable(expr) => {
                self.wrap(Kind::Delete, it, "if !crate::switches::on(#) {", "};");
            }
            _ => {}
        }
        visit::visit_stmt(self, it);
    }

    fn visit_expr_if(&mut self, it: &'ast syn::ExprIf) {
        let text = self.text(&it.cond);
        if !text.starts_with("Bug::") || text.contains("||") {
            self.condition(&it.cond);
            self.visit_block(&it.then_branch);
        }
        if let Some((_, other)) = &it.else_branch {
            self.visit_expr(other);
        }
    }

    fn visit_expr_while(&mut self, it: &'ast syn::ExprWhile) {
        self.condition(&it.cond);
        self.visit_block(&it.body);
    }

    fn visit_expr_binary(&mut self, it: &'ast syn::ExprBinary) {
        let boundary = match it.op {
            BinOp::And(_) if self.text(it).starts_with("Bug::") => return,
            op if is_logical(op) => {
                self.condition(&it.left);
                return self.condition(&it.right);
            }
            op if is_equality(op) => {
                self.negate(it);
                None
            }
            BinOp::Lt(_) => Some("lt"),
            BinOp::Le(_) => Some("le"),
            BinOp::Gt(_) => Some("gt"),
            BinOp::Ge(_) => Some("ge"),
            _ => None,
        };
        if let Some(name) = boundary {
            let site =
                self.wrap(Kind::Boundary, it, &format!("crate::switches::{name}(#, &("), "))");
            self.open(site, it.op.span().byte_range(), "), &(".into());
        }
        visit::visit_expr_binary(self, it);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_sites_get_nested_switches() -> syn::Result<()> {
        let source = "fn f() { let x; x = 1; if a < b && !Bug::A.is_on() { g(c == d); } }\n\
                      const fn h() { if a { g(); } }";
        let mut sites = Sites::new();
        let text = instrument("a.rs", source, &mut sites)?.replace("crate::switches::", "");
        assert_eq!(
            text,
            "fn f() {on(0); let x; x = 1; if negate(1, lt(2, &(a ), &( b))) && !Bug::A.is_on() \
             {on(3); if !on(4) {g(negate(5, c == d));}; } }\nconst fn h() { if a { g(); } }"
        );
        assert_eq!(sites[&2].to_string(), "a.rs:1:27 Boundary `a < b`");
        Ok(())
    }
}
