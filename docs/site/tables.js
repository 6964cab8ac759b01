// Marks what tables.css needs to know: long names, and tables that are wider than the page.
function fitTables() {
  for (const table of document.querySelectorAll(".md-typeset table")) {
    const headings = [...table.querySelectorAll("th")].map((each) => each.textContent);
    for (const cell of table.querySelectorAll("td")) if (headings[cell.cellIndex]) cell.dataset.heading = headings[cell.cellIndex];
    for (const code of table.querySelectorAll("code")) code.classList.toggle("long", /\S{33}/.test(code.textContent));
    table.removeAttribute("class");
    if (table.scrollWidth > table.closest("article").clientWidth) table.className = "cards";
  }
}
addEventListener("load", fitTables);
addEventListener("resize", fitTables);
